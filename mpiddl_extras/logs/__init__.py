"""Questions about a user's own constants and logs: `python -m mpiddl theory ask` and `check`.

constants, bound   the values of `--set`, and a theorem's bound at those values
ask                step size, iterations and dominating term
workers            the constants in a training log, and the useful number of workers
quantities         from a logged column to the quantity that a theorem bounds
trend, fit         whether a curve falls at all; its floor and exponent
comparison         a curve against the bound
symptoms           signs of a broken run that need no theorem
check              the verdict by a theorem
smoothing, baseline  the verdict against another run
predicted          both commands with --problem, by `mpiddl.predict`
verdict, plot      the outcome of either, and its figure
cli, output        the two commands, and their lines and JSON
reading            the reader of training logs

The file of `log=`
------------------
docs/logs.md lists the columns, and `mpiddl.runtime.log_file` derives the estimates. An empty cell
was not measured. Up to the steps 80, 200, 400, 800 and 2,000, probes are 1, 2, 5, 10 and 20 steps
apart. A `log_every` above 50 spreads the rows, to at most five per probe. Vectors of more than
4,093 entries are shortened by a count sketch, which adds an error of about 2 % and some noise.

If the shards differ, these separate the noise from the heterogeneity:

    zeta2      = heterogeneity
    sigma2     = grad_variance - heterogeneity * n / (n - 1)
    |grad f|^2 = grad_norm2 + heterogeneity / (n - 1)

seconds, bytes  The time between saving and loading does not count. Bytes include the replies of
                dedicated servers but not the probes, and are empty with `allreduce:native`.
Unequal models  Each gradient is taken at its worker's model. grad_norm2 is the mean inner product
                of the true gradients there, and is too low if the models are far apart.
Timing          If results depend on it, a row has each worker's latest record, and their mean step.
`weight=`       Means are weighted, and n above is (sum w)^2 / sum w^2. If the weights differ, the
                column `effective_workers` holds it, and `theory` reads that for `workers`.
                sigma2 / n is the noise of the weighted mean, also with unequal batches. A theorem
                gets the next whole n, with sigma2 scaled to keep sigma2 / n. If it has n in other
                terms too, it gets n rounded down. `check` refuses the asynchronous theorems. A log
                that was begun without the column has its number in `workers`.
PyTorch         `lr` is that of the first parameter group. The gradient is that of a whole
                accumulated step, before clipping, compression and weight decay. It is unscaled, for
                which `GradScaler.scale` is wrapped; a worker with an overflow gives none. Only
                where gradients are averaged is `undelivered` measured; consensus2 is then 0.
`launch`        A step's loss is the sum of the scalars on which the script calls `backward()`. With
                `--log bsp.csv`, a second DDP model is logged to bsp-2.csv.
Resuming        The first new row replaces those from its step on. `load_state_dict` restarts
                seconds and bytes. A log that was begun without a column continues without it.
Full disk       Rows wait in memory, and are written once there is space.
Divergence      The last loss is nan if a worker raises `Diverged`, or closes with NaN weights.
                Writing it while rank 0 is busy needs THREAD_MULTIPLE. After another exception it is
                written only if rank 0's weights or loss show the divergence.
"""
