"""`survey`: predict the results of a quantitative survey from its small-scale measurements.

    python -m mpiddl bench survey --out out

Source  Shi, Tang, Chu, Liu, Wang & Li, "A quantitative survey of communication optimizations in
        distributed deep learning", 2020.  arXiv:2005.13247

The survey measured seven lossless methods, three models and three networks on up to 32 GPUs.
calibration.csv holds its results for 1, 4 and 8 GPUs (see SOURCE). Twelve host and network
parameters are fitted to them, and the step model predicts the rest.

Three series with servers are no faster on 100 Gbit/s Ethernet than on 10 Gbit/s. `survey` and
`advise` take them to be mislabelled.

Two extrapolations rest on assumptions that 8 GPUs cannot confirm. BERT's gain from more servers
assumes a throughput limit per TCP connection. The loss of merged gradients (MG-WFBP) on 32 GPUs
assumes layers that take less than the 4 ms per message that its authors planned with.

Reading order: table.py, methods.py, fit.py, results.py, show.py, files.py, options.py, command.py.
"""
