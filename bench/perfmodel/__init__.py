"""The performance model: workloads, clusters and the predicted time of a training step.

A prediction combines a workload (the size and compute time of each layer), a bucket plan from
`mpiddl.schedule`, and a cost function from message size in bytes to seconds:

    model = workload("resnet50")
    plan = schedules.parse("fused:25MB").plan(model.layout, ITEMSIZE)
    predict_step(model, plan, PhasedTransfers(lambda size: 1e-4 + size / 1e9, ports=[0])).seconds

Cost functions are derived from a description of the cluster (nodes, GPUs, NICs and fabric) or from
measurements. Every `--network` option accepts the names of the clusters in clusters/.

Reading order: workload.py, models.py, step.py, speeds.py, cluster.py, machine.py.
"""
