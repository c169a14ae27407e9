"""The candidate methods of `advise`, and their step times.

methods                  the candidates and their step times; start here
collectives, half_sum    the time of a collective; that of a sum in 16 bits
transfers                the order in which buckets cross the network
schedules, waiting       what overlap hides; what stragglers add
step_counts, wall_clock  the steps to a given error, by a theorem
ranking, rungs           the choice; that among the rungs of `launch --variant auto`
"""
