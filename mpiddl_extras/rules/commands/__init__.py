"""The commands that take a rule.

`rule` is `bench rule`, `prove` is `theory prove`, and `bounds` is `bench --only bounds`.
"""
