"""Layer times as people and tools save them."""

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.schedule.merged import Merged
from mpiddl.system.inputs.times import read_times

LAYOUT = Layout(("a", "b", "c"), ((1,),) * 3)
SECONDS = [0.001, 0.25, 0.003]


def read(path, text=None):
    if text is not None:
        path.write_bytes(text.encode())
    return Merged(str(path), 1, 1).backward_times(LAYOUT).tolist()


@pytest.mark.parametrize(
    "text",
    [
        "\ufeff0.001\r\n0.25 # b, the largest\r\n\r\n3e-3",
        "0.001 0.25\t0.003",
        "0.001,0.25,0.003",
        "0,001\n0,25\n0,003\n",
        "Measured on Monday\n\nSeconds\n0,001\n0,25\n0,003\n",
        "0\n0.001\n0.25\n0.003\n",
        ",0\n0,0.001\n1,0.25\n2,0.003\n",
        ",0\na,0.001\nb,0.25\nc,0.003\n",
        "a 0.001\nb 0.25\nc 0.003\n",
        "name,seconds\nc,0.003\nb,0.25\na,0.001\n",
        "Layer;Time (ms)\na;1\nb;250,0\nc;3\n",
        "layer,ms\n0,1\n1,250\n2,3\n",
        "forward_s,backward_s\n9,0.001\n9,0.25\n9,0.003\n",
        "# time (ms)\n1\n250\n3\n",
        "# mlp, backward pass, seconds\n0.001\n0.25\n0.003\n",
        "Details,Values\nname,seconds\na,0.001\nb,0.25\nc,0.003\n",
        "[0.001, 0.25, 0.003]",
        "# times in seconds\n# the link takes 5 ms\n0.001\n0.25\n0.003\n",
        '{"c": 0.003, "a": 0.001, "b": 0.25}',
    ],
)
def test_saved_times_give_the_seconds(tmp_path, text):
    assert read(tmp_path / "times", text) == SECONDS


def test_times_may_be_an_array(tmp_path):
    np.save(tmp_path / "t.npy", SECONDS)
    assert read(tmp_path / "t.npy") == SECONDS


@pytest.mark.parametrize("text", ["0\n1\n2\n", "0 1 2"])
def test_a_first_time_of_zero_is_data(tmp_path, text):
    assert read(tmp_path / "times", text) == [0, 1, 2]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0,5\n1,2\n2,7\n", "line 1: the comma may mark decimals or follow a row number"),
        ("1,500\n1,200\n1,700\n", "line 1: .*decimals or thousands"),
        (".1 .2\n.3 .4\n.5 .6\n", "line 1: cannot tell which"),
        ("minutes\n1\n2\n3\n", "line 1: cannot tell which"),
        ("# measured in ms on a V100\n1\n2\n3\n", "line 1: 'ms' is mentioned"),
        ("1\n2\n3\n# all in microsecs\n", "line 4: 'microsecs' is mentioned"),
        ("# times in ms\nseconds\n1\n2\n3\n", "line 1: this is a second unit"),
        (".1\n.2 .3\n.4\n", "line 2"),
        (".1\n-.2\n.4\n", "line 2: time 2 is -0.2"),
    ],
)
def test_ambiguous_times_are_refused(tmp_path, text, message):
    with pytest.raises(ConfigurationError, match=f"times, {message}"):
        read(tmp_path / "times", text)


def test_a_unit_in_another_code_page_is_not_taken_for_seconds(tmp_path):
    with pytest.raises(ConfigurationError, match="as UTF-8"):
        read_times(tmp_path, "# times in \N{MICRO SIGN}s\n1\n2\n".encode("cp1252"))


def test_a_file_of_more_than_20_mb_is_read(tmp_path):
    path = tmp_path / "times.npy"
    np.save(path, [0.001, 0.25])
    padded = path.read_bytes() + bytes(21_000_000)
    assert read_times(path, padded).seconds.tolist() == [0.001, 0.25]
