"""The candidate methods of `advise`, and their step times.

methods                  the candidates and their step times; start here
collectives, half_sum    the time of a collective; that of a sum in 16 bits
transfers                the order in which buckets cross the network
schedules, waiting       what overlap hides; what stragglers add
step_counts, wall_clock  the steps to a given error, by a theorem
ranking, rungs           the choice; that among the rungs of `launch --variant auto`

Schedules Each method is tried with `whole` and three sizes of `fused`, and plain SGD also with
          `partitioned`. `merged` is not tried.
Nodes     A dense all-reduce leaves a node once, and so do PowerSGD's factors. One bucket uses the
          bus while another uses the link. Other payloads leave from every GPU, unless the node is
          a group. Each node has one dedicated server, if there are any.
Groups    The leader of G workers receives ceil(log2 G) dense messages over the bus, exchanges
          payloads with the other leaders, and sends as many back. So on a fast network, the bus
          can make groups slower than plain SGD. `int8` is taken to need as many steps in groups as
          without. With --epsilon, a group counts as one worker with 1 / G of the variance; groups
          with local steps and `reduce=scatter` have no theorem, and are left out.
Links     If only a link's speed is given, a message costs 50 us below 10 Gbit/s, 20 us below
          100 Gbit/s, and otherwise 5 us.
Encoding  Compression costs a number of passes over the gradient, which was measured on a CPU. A
          pass runs at 400 GB/s on a GPU, and 10 GB/s on a CPU. Each compressed bucket also costs a
          pass over 5 MB, which was measured only on two ranks.
Rough     These predictions are marked and never recommended: SSP and ASP; gossip with stragglers;
          the double tree; halving-doubling and recursive doubling in buckets, unless the nodes are
          a power of two; servers and gossip with several GPUs per node, which are timed as if a
          node first summed its gradients, as BytePS does and mpiddl does not.
          The advice.json of --out lists every method. There `rough` marks these predictions, and
          `relative_steps` is null if the steps are unknown.
Tests     test_against_simulator and test_grouped_steps compare step times with the
          simulator's, on 2 to 8 nodes with equal workers or one slow worker. With random delays,
          the error can be larger. The simulator encodes in no time, so the speed of compressors is
          not tested.
"""
