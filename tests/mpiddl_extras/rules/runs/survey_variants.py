"""The library's variants that equal the survey's rules."""

RING = "ring,gamma=0.5"
VARIANTS = {
    "sgd": "bsp / allreduce / identity / whole / sgd:0.1",
    "momentum": "bsp / allreduce / identity / whole / momentum:0.1,beta=0.5",
    "pipe_sgd": "ssp:1 / allreduce / identity / whole / sgd:0.1",
    "local_sgd": "local:8 / allreduce / identity / whole / sgd:0.1",
    "easgd": "local:4 / easgd / identity / whole / sgd:0.1",
    "d_psgd": f"bsp / gossip:{RING} / identity / whole / sgd:0.1",
    "d2": f"bsp / d2:{RING} / identity / whole / sgd:0.1",
    "gradient_tracking": f"bsp / tracking:{RING} / identity / whole / sgd:0.1",
    "qsgd": "bsp / allreduce / qsgd:4 / whole / sgd:0.1",
    "error_feedback": "bsp / allreduce / ef+topk:0.25 / whole / sgd:0.1",
    "ef21": "bsp / allreduce / diff+topk:0.25 / whole / sgd:0.1",
    "choco": "bsp / gossip:ring,gamma=0.25 / diff+topk:0.25 / whole / sgd:0.1",
}
