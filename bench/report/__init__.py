"""The parts from which `report.html` is built. Each question brings its own sections.

`folder` begins and finishes a result folder, and `results` reads it. `markup` and `tables` make
HTML, `pictures` and `evidence` make plots, and `slides` those that are also saved as files.
`cells`, `timelines`, `graphs` and `costs` each draw one subject. `bench.run.page` makes the page.
"""

NAME = "report.html"
