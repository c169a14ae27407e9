"""`survey`: predict the results of a quantitative survey from its small-scale measurements.

    python -m mpiddl bench survey --out out

Source  Shi, Tang, Chu, Liu, Wang & Li, "A quantitative survey of communication optimizations in
        distributed deep learning", 2020.  arXiv:2005.13247

The survey measured seven lossless methods, three models and three networks on up to 32 GPUs.
calibration.csv holds its results for 1, 4 and 8 GPUs (see SOURCE). Twelve host and network
parameters are fitted to them, and the step model predicts the rest.

Reading order: table.py, methods.py, fit.py, results.py, show.py, files.py, options.py, command.py.
"""
