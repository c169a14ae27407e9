"""Do runs follow the scaling laws? `--only laws`.

`runs` trains, `judging` compares with the formulas, and `command` is the sequence on all ranks.
`record` is what is stored, `output` prints it, `section` reports it, and `question` has the answer.
"""
