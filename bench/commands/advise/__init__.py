"""`advise`: recommend a training method for a model on a cluster, and explain the choice.

    python -m mpiddl.bench advise --model bert_base --network v100-10gbe --nodes 8

A method combines a synchronization, an architecture, a compressor and a schedule. No training is
run, so a prediction for 131,072 workers is as quick as one for 8.

Reading order: waiting.py (straggler delays), methods.py (step times, from `bench.perfmodel`),
steps.py (step counts, from the theorems), ranking.py, changes.py (what-if analysis), advice.py (the
result as data), table.py (console output), command.py.
"""
