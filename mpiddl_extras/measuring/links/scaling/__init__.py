"""`links --only scaling`: the quantitative survey's experiment, in real time on the user's hosts.

The seven methods of bench/schedules train on 1, 2, 4, ... and all ranks. A cell of the
table is an efficiency: the time of one worker's step, over that of a step of all the row's workers.

Reading order: plan.py, resources.py, cells.py, command.py, answer.py, figure.py.

Methods The all-reduce is a ring over all workers. Under servers, each host sums its gradients and
        pushes once, as in the survey; on unequal hosts, a group has the greatest common divisor of
        their sizes. On a single host, every rank is a worker and a server.
Timing  A cell is the median of four steps, after one or two that warm up. These write only every
        4,096th entry of the gradient, since a GPU would write it. A last, untimed step writes all
        entries, and its model is checked. One worker's step is timed once for all methods.
Servers On two hosts, their gain over the ring comes from the sum within a host. Server hosts save
        bytes only from three hosts of workers on. Without overlap they cost time, since the pull
        cannot start before the push has ended.
Survey  Its results are printed beside the rows with its numbers of workers and hosts, if the link
        is or stands for one of 10 or 100 Gbit/s. Nothing is fitted to them.
--quick It divides the models' entries and times by 3 to 16. A message's own cost stays, which
        lowers the efficiencies of methods that send many.
"""
