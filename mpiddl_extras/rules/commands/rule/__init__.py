"""The command `rule`. `mpiddl_extras.rules.runs` does its work.

| module       | content                                   |
|--------------|-------------------------------------------|
| `options`    | the flags and their values                |
| `command`    | the sequence of work on all ranks         |
| `output`     | the terminal, the JSON file and report    |
| `incomplete` | what is saved before all rules have ended |
"""
