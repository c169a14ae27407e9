"""What runs a rule: the worker, its state, its messages and the tracer.

These modules run a rule on arrays. They may import the rest of the library.

| module           | content                                                 |
|------------------|---------------------------------------------------------|
| `worker`         | the calls that a rule can make                          |
| `arrays`         | the vectors and the state that it sees                  |
| `staleness`      | the past values of stale reads, and their delays        |
| `messages`       | how a value is packed, sent and summed                  |
| `unsent`         | compressed messages, found again by their multiples     |
| `traffic`        | the count of rounds and bytes                           |
| `execution`      | the workers in step, under MPI or in one process        |
| `suspending`     | a worker that takes its gradients from the user's loop  |
| `session`        | its rounds, and errors that reach all ranks             |
| `lost_updates`   | uses of `+=` that would differ in plain NumPy           |
| `names`          | the rules and the graphs that names stand for           |
| `draws`          | which compressions share their random numbers           |

The tracer calls a rule on symbolic vectors and records what it does. It computes no gradient, mean
or compression and imports none of the modules above, so `theory` may import it.

| module           | content                                                 |
|------------------|---------------------------------------------------------|
| `tracing`        | the programs of a rule, round after round               |
| `recording`      | the symbolic vectors and the worker of a traced rule    |
| `program`        | a recorded round                                        |
| `state`          | what a worker keeps between rounds                      |
| `isolation`      | a copy of the function's own variables for each worker  |
| `sampling`       | the check that the function of `sample` changes nothing |
| `copying`        | a deep copy that shares only what Python cannot copy    |
| `private_arrays` | copies of large arrays that cost memory only if written |
| `users_code`     | which code is the user's, and what it tests for None    |
| `self_test`      | whether this version of Python is read rightly          |
"""
