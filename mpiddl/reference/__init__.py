"""The minimal library: standalone programs to learn from, in plain mpi4py.

    mpirun -np 4 python -m mpiddl.reference.NAME

Start with `run_rules`, which runs all 14 rules of the survey on at least 3 ranks. The others show
how the messages of one algorithm travel:

    NAME, in reading order   Algorithm                                 Minimum ranks
    ring_allreduce           synchronous and local SGD                 1
    sync_server              parameter server, federated averaging     2
    ssp_server               stale synchronous and asynchronous SGD    2
    dpsgd                    decentralized SGD on a ring               3
    stale_gossip             gossip with bounded staleness             3
    pipelined_allreduce      all-reduce overlapped with later steps    1
    eager_allreduce          all-reduce that waits for no gradient     1
    wait_free_backprop       all-reduce overlapped with backward       1
    schedules                four ways to overlap, and their times     1
    topk_error_feedback      sparsification with error feedback        1
    qsgd                     unbiased quantization                     1
    powersgd                 low-rank compression                      1
    choco_sgd                gossip with compression                   3

Each of these can be copied and run on its own, with NumPy. Its `Variant` line names the full
library's version of the algorithm, which computes the same models up to rounding. The functions do
not validate their arguments, and all ranks must start from the same model. It may be float32 or
float64, in any memory order, and a function may be called again to continue from its result.

The algorithm comes first in each file. The demo below it gives each worker different data and
noise. It prints the error beside a prediction or a yardstick, and then the bytes or the time.

With `--device cuda`, a program imports `on_gpu` and hands CuPy arrays to a CUDA-aware MPI. Only its
`main` knows the device: NumPy passes a call on to CuPy if an argument, or `like`, is a CuPy array.
"""
