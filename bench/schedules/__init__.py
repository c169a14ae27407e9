"""The seven methods of the quantitative survey, run by the library beside their predicted times.

The main job runs them in the simulator, and `links --only overlap` and `scaling` under MPI.

Reading order: scale_model.py, methods.py, prediction.py, measuring.py, table.py. The main job is in
command.py, its printed lines in output.py, its report in section.py, and its answer in question.py.
"""
