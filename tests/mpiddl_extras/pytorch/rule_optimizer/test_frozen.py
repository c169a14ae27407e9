"""The checksums of frozen parameters follow their values, in any layout and dtype."""

import pytest

torch = pytest.importorskip("torch")


@pytest.mark.parametrize("shape", [(), (40, 30)])
@pytest.mark.parametrize("dtype", ["float32", "bfloat16", "int8"])
def test_a_checksum_follows_the_values(shape, dtype):
    from mpiddl_extras.pytorch.rule_optimizer.frozen import FrozenParameters

    model = torch.nn.Linear(1, 1)
    values = torch.ones(shape, dtype=getattr(torch, dtype)).t()
    model.table = torch.nn.Parameter(values, requires_grad=False)
    frozen = FrozenParameters(model)
    first = frozen.checksums()
    assert list(first) == ["table"]

    model.table.data = values.contiguous()
    assert frozen.checksums() == first
    model.table.data.mul_(2)
    assert frozen.checksums() != first
