"""The grader of users' own MPI programs: `python -m mpiddl.examples.check_program`.

command      its options, and the printed verdict
judging      whether the models agree with the library's, and the traffic with its limits
runs         runs the program and the library on the same problem and the same ranks
diagnostics  where a wrong program fails or hangs, and what differs
traffic      follows the program's messages
messages     what a message of mpi4py holds
"""
