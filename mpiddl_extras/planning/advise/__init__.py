"""`advise`: recommend a training method for a model on a cluster, and explain the choice.

A method combines a synchronization, an architecture, a compressor and a schedule. No training is
run, so a prediction for 131,072 workers is as quick as one for 8. The folder `model` predicts and
ranks the methods.

--model is read by model_sizes.py, or by model_files.py with layers.py.

Reading order: changes.py (what-if analysis), advice.py (the result as data), caveats.py, answer.py
(the short output), table.py (the details), published.py, accuracy.py, options.py, command.py.
"""
