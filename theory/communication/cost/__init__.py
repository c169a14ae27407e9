"""Communication cost of exchanging one vector: messages, bytes and time for any n and b.

Model    Alpha-beta-gamma: sending m bytes takes latency + byte_time m seconds, and reducing them
         reduce_time m. A rank can send one message and receive one at the same time (full duplex).
         Empty blocks are sent too.
Notation n: ranks; b: entries; w: bytes per entry; m = b w
Totals   Messages and bytes are summed over ranks; time ends when the last rank finishes. Times of
         double trees and of variable-length payloads are exact recurrences; all other costs are
         closed forms.
Buckets  The costs of several buckets add up.
Files    forms.py evaluation | sums.py all-reduces | double_tree.py the double-tree
         recurrence | exchanges.py other collectives, servers, gossip, and compressors whose ranks
         select entries jointly or refresh shared state periodically
Source   Thakur, Rabenseifner, Gropp, "Optimization of collective communication operations in
         MPICH", 2005; Chan, Heimlich, Purkayastha, van de Geijn, "Collective communication: theory,
         practice, and experience", 2007. Uneven blocks and the extra steps for n not a power of two
         are counted here.
"""

from theory.communication.cost.double_tree import double_tree_time
from theory.communication.cost.exchanges import (
    ALLGATHER,
    ALLTOALL,
    BARRIER,
    BROADCAST,
    JOINT_COMPRESSION,
    MERGE,
    SHARED_MEMORY,
    WITH_REFRESH,
    allgatherv,
    alltoall,
    compressed_server,
    gossip,
    gossip_over,
    pairwise,
    parameter_server,
    scatter_allgather,
)
from theory.communication.cost.forms import Cost, NumericCost, ceil_log2, floor_log2, square_side
from theory.communication.cost.sums import ALLREDUCE, allreduce

__all__ = ["ALLGATHER", "ALLREDUCE", "BARRIER", "SHARED_MEMORY", "Cost", "NumericCost", "allreduce"]
__all__ += ["ceil_log2", "double_tree_time", "floor_log2", "allgatherv", "gossip", "gossip_over"]
__all__ += ["pairwise", "parameter_server"]
__all__ += ["ALLTOALL", "BROADCAST", "JOINT_COMPRESSION", "MERGE", "WITH_REFRESH", "alltoall"]
__all__ += ["compressed_server", "scatter_allgather", "square_side"]
