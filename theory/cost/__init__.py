"""Communication cost of exchanging one vector: messages, bytes and time for any n and b.

Model    Sending m bytes takes al + be m, and reducing them takes ga m. A rank can send one message
         and receive one at the same time (full duplex). Empty blocks are sent too.
Notation n: ranks; b: entries; w: bytes per entry; m = b w; al: seconds per message;
         be: seconds per byte sent; ga: seconds per byte reduced
Totals   Messages and bytes are summed over ranks; time ends when the last rank finishes. Times of
         double trees and of variable-length payloads are exact recurrences; all other costs are
         closed forms.
Buckets  The costs of several buckets add up.
Files    forms.py evaluation | sums.py all-reduces | double_tree.py the double-tree
         recurrence | exchanges.py other collectives, servers, gossip, and compressors whose ranks
         select entries jointly (`JOINT`) or renew shared state periodically (`RENEWED`)
Source   Thakur, Rabenseifner, Gropp, "Optimization of collective communication operations in
         MPICH", 2005; Chan, Heimlich, Purkayastha, van de Geijn, "Collective communication: theory,
         practice, and experience", 2007. Uneven blocks and the extra steps for n not a power of two
         are counted here.
"""

from theory.cost.double_tree import double_tree_time
from theory.cost.exchanges import (
    ALLGATHER,
    ALLTOALL,
    BARRIER,
    BROADCAST,
    JOINT,
    MERGE,
    RENEWED,
    SHARED,
    alltoall,
    backup_workers,
    compressed_server,
    dynamic,
    eager,
    gathered,
    gossip,
    gossip_by,
    pairwise,
    parameter_server,
    scattered,
)
from theory.cost.forms import Cost, Evaluated, ceil_log2, floor_log2, square_side
from theory.cost.sums import ALLREDUCE, allreduce

__all__ = ["ALLGATHER", "ALLREDUCE", "BARRIER", "SHARED", "Cost", "Evaluated", "allreduce"]
__all__ += ["ceil_log2", "double_tree_time", "floor_log2", "gathered", "gossip", "gossip_by"]
__all__ += [
    "backup_workers",
    "dynamic",
    "eager",
    "pairwise",
    "parameter_server",
    "compressed_server",
]
__all__ += ["ALLTOALL", "BROADCAST", "JOINT", "MERGE", "RENEWED", "alltoall", "square_side"]
__all__ += ["scattered"]
