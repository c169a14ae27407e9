"""Files of layers as the model of `advise`."""

import json

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl_extras.planning.advise.model_files import load_workload


def test_a_file_of_layers_is_a_workload(tmp_path):
    table, page = tmp_path / "ours.csv", tmp_path / "ours.json"
    table.write_text("name,shape,seconds\nstem,64x3x7x7,0.2\nhead,10,0.1\n")
    layers = [{"name": "stem", "shape": [64, 3, 7, 7]}, {"name": "head", "shape": [10]}]
    page.write_text(json.dumps({"batch": 8, "seconds": 0.3, "layers": layers}))
    one, other = load_workload(str(table)), load_workload(str(page))
    assert one.layout == other.layout
    assert one.seconds == pytest.approx(other.seconds)
    assert np.allclose(one.time_fractions, [2 / 3, 1 / 3])
    assert (one.name, other.batch, other.flop) == ("ours", 8, 2 * 9418)


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("a.csv", "name,shape\n", "no data rows"),
        ("a.csv", "name,size\na,3\n", "layer 1 has no name or no shape"),
        ("a.csv", "name,shape\na,3x-1\n", "layer 1, 'a' has the shape '3x-1'"),
        ("a.csv", "name,shape,flop\na,3,nan\n", "has flop 'nan'"),
        ("a.csv", "name,shape,seconds\na,3,1\nb,3,\n", "layer 2, 'b' has no seconds"),
        ("a.json", "{", "cannot be read"),
        ("a.json", '{"batch": 0, "layers": [{"name": "a", "shape": 3}]}', "batch of at least 1"),
        ("a.json", '[{"name": "a", "shape": 3, "flop": 0}]', "seconds above 0"),
    ],
)
def test_an_invalid_layer_file_is_refused(tmp_path, name, text, message):
    (tmp_path / name).write_text(text)
    with pytest.raises(ConfigurationError, match=message):
        load_workload(str(tmp_path / name))


def test_unknown_models_and_absent_files_are_refused():
    with pytest.raises(ConfigurationError, match="did you mean 'resnet50'"):
        load_workload("resnet51")
    with pytest.raises(ConfigurationError, match="No such file"):
        load_workload("nowhere.csv")
