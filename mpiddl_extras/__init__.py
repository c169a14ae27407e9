"""What is built on `mpiddl`, `theory` and `bench`, which run without it.

pytorch      `mpiddl.pytorch`: any variant or rule in a PyTorch loop
launch       `launch`: any variant under an unchanged DDP script; it starts before PyTorch loads
rules        a user's algorithm: how it runs, its analysis, its proof and its worst case
claims       `theory show` for a rule, a variant or a claimed rate
experiments  `bench --claims`: runs that each test one statement of the theory
logs         `theory ask` and `theory check`: a user's own constants and training logs
planning     `bench advise` and `bench survey`: the times on a cluster
ladder       the costs of the rungs, by which `launch --variant auto` and `advise` choose
measuring    `bench links`, `machine`, `speed` and `peers`, and the emulated cluster
api          `mpiddl.analyse_rule` and its five siblings

The commands find these through the table in `mpiddl.system.extras`.
"""
