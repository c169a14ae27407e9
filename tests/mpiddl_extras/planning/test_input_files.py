"""Layer lists, clusters and survey tables as people and tools save them."""

import json

import pandas as pd
import pytest

from bench.perfmodel import cluster
from bench.perfmodel.workload import Layer
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.schedule.merged import Merged
from mpiddl_extras.planning.advise.model_files import load_workload
from mpiddl_extras.planning.survey.results import read_measurements
from mpiddl_extras.planning.survey.table import Throughput

LAYERS = "name,shape,flop\nstem,64x3x7,2360279.5\nhead,10x512,1024000\n"
EXPECTED = Layer("stem", (64, 3, 7), 2360279.5, 2360279.5), Layer("head", (10, 512), 1024e3, 1024e3)
SURVEY = (
    "model,batch_size,network,method,gpus,samples_per_s,std\n"
    "ResNet-50,64,10GbE-TCP,BSP-A2A,16,2400.5,3.5\nResNet-50,64,10GbE-TCP,MG-WFBP,32,4800,\n"
)


def by_line(change):
    return lambda text: "\n".join(change(k, line) for k, line in enumerate(text.splitlines()))


FORMS = {
    "clean": lambda text: text,
    "bom": lambda text: "\ufeff" + text.replace("\n", "\r\n"),
    "utf-16": lambda text: text.replace(",", "\t").encode("utf-16"),
    "german": lambda text: "sep=;\n" + text.replace(",", ";").replace(".", ","),
    "title": lambda text: ("R\u00e9sum\u00e9, May\n,,\n" + text + ",,\n\n# end\n").encode("cp1252"),
    "commented header": lambda text: "# " + text,
    "capitals": by_line(lambda k, s: s if k else s.upper().replace(",", " , ").replace("_", " ")),
    "index": by_line(lambda k, line: f"{k - 1 if k else ''},{line}"),
    "numbered": by_line(lambda k, line: f"{k or '#'},{line}"),
    "extra": by_line(lambda k, line: f"{line},{'a;b|c' if k else 'remark'}"),
    "markdown": by_line(lambda k, s: f"| {s.replace(',', ' | ')} |" + ("" if k else "\n|--|--|")),
}


@pytest.fixture
def saved(tmp_path):
    def save(contents, name="file.csv"):
        (tmp_path / name).write_bytes(contents.encode() if isinstance(contents, str) else contents)
        return tmp_path / name

    return save


@pytest.mark.parametrize("form", FORMS)
def test_a_saved_table_gives_the_clean_values(saved, caplog, form):
    assert load_workload(str(saved(FORMS[form](LAYERS)))).layers == EXPECTED
    assert list(read_measurements(saved(FORMS[form](SURVEY.lower()))).values()) == [
        Throughput("ResNet-50", "10GbE-TCP", "BSP-A2A", 16, 64, 2400.5, 3.5 / 2400.5),
        Throughput("ResNet-50", "10GbE-TCP", "MG-WFBP", 32, 64, 4800),
    ]
    assert len(caplog.records) == 2 * (form in ("title", "extra"))


@pytest.mark.parametrize(
    "shape", ["(64, 3, 7)", "torch.Size([64, 3, 7])", "64 \u00d7 3 X 7", "64 3 7", "64,3,7"]
)
def test_shapes_have_several_spellings(saved, shape):
    assert load_workload(str(saved(LAYERS.replace("64x3x7", f'"{shape}"')))).layers == EXPECTED


@pytest.mark.parametrize(
    ("columns", "cells", "work", "flop"),
    [
        ("flops", '"1,024,000"', 1024e3, 1024e3),
        ("GFLOPs", "4", 4e9, 4e9),
        ("MACs (M)", "4", 8e6, 8e6),
        ("time_ms", "4", 4e-3, 0),
        ("Time (s)", "4", 4, 0),
        ("flop,seconds", "unknown,4", 4, 0),
        ("flop,time_ms,macs,latency", "7,4,3,2", 7, 7),
        ("params", "5", 10, 10),
    ],
)
def test_the_cost_column_is_read_in_its_unit(saved, columns, cells, work, flop):
    found = load_workload(str(saved(f"name,shape,{columns}\n%conv,5,{cells}\n")))
    assert found.layers == (Layer("%conv", (5,), work, flop),)


def test_a_missing_operation_count_draws_a_notice(saved, caplog):
    assert load_workload(str(saved(LAYERS.replace("1024000", "")))).layers[1].flop == 2 * 5120
    assert "without flop, from layer 2, 'head'" in caplog.text


def test_json_keys_have_several_spellings(saved, caplog):
    layers = [{"Name": x.name, "shape": x.shape, "FLOPs": x.flop, "kind": 1} for x in EXPECTED]
    text = json.dumps({"batch_size": 256, "time_ms": 250, "Layers": layers})
    found = load_workload(str(saved(text.encode("utf-16"), "m.JSON")))
    assert (found.batch, found.seconds, found.layers) == (256, 0.25, EXPECTED)
    assert caplog.text.count("'kind' is not used") == 1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (LAYERS.replace("x", ","), "line 2: expected 3 cells, found 5"),
        (LAYERS.replace("1024000", "1,024,000"), "line 3: expected 3 cells, found 5"),
        (LAYERS.replace("10x512", '"1,512"'), "line 3: .* one number or several"),
        (LAYERS.replace("flop", "time"), "line 1: 'time' is unknown.* seconds, ms or us"),
        (LAYERS.replace("flop", "flpo"), "line 1: 'flpo' is unknown"),
        (LAYERS.replace("flop", "flop,FLOP"), "line 1: flop is given more than once"),
        (LAYERS.replace("10x512", "9999999999x9999999999"), "exceeds the limit"),
        ("name,shape,seconds\na,3,\nb,3,1\n", "line 3: layer 2, 'b' has seconds, unlike"),
        ('{"batch": null, "layers": [{"name": "a", "shape": 3}]}', "empty batch"),
        ('{"global_batch": 8, "layers": []}', "'global_batch' is unknown"),
        ('{"batch": 2.5, "layers": [{"name": "a", "shape": 3}]}', "integer batch"),
        ('[{"name": "a", "shape": 3, "shape": 4}]', "'shape' occurs twice"),
        ('[{"name": "a",\n"shape": }]', "line 2"),
    ],
)
def test_an_ambiguous_layer_list_is_refused(saved, text, message):
    with pytest.raises(ConfigurationError, match=f"file.csv.*{message}"):
        load_workload(str(saved(text)))


def test_a_surplus_survey_cell_is_refused(saved):
    with pytest.raises(ConfigurationError, match="line 2: expected 7 cells, found 8"):
        read_measurements(saved(SURVEY.replace("2400.5", "2,400.5")))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_a_saved_cluster_gives_the_clean_values(saved, encoding):
    text = 'Name = "Z\u00fcrich"\rPROTOCOL = "RoCE"\rGbit = 8\rnodes = 4.0\rgpu_direct = True\r'
    found = cluster.read(saved(text.encode(encoding)))
    name = r"Z\xfcrich" if encoding == "cp1252" else "Z\u00fcrich"
    assert (found.name, found.nodes, found.gpudirect) == (name, 4, True)
    assert (found.link.alpha, found.link.beta) == (5e-6, 1e-9)


@pytest.mark.parametrize("line", ["node = 4", "gamma = 0,5", 'nodes = "many"'])
def test_a_cluster_error_names_the_line(saved, line):
    with pytest.raises(ConfigurationError, match="line 3"):
        cluster.read(saved(f"alpha = 1\nbeta = 1\n{line}\n"))


def test_a_data_frame_saved_as_json_gives_its_layers(saved):
    frame = pd.DataFrame([{"name": x.name, "shape": x.shape, "flop": x.flop} for x in EXPECTED])
    assert load_workload(str(saved(frame.to_json(), "m.json"))).layers == EXPECTED


def two_times(path):
    return list(Merged(str(path), 1, 1).backward_times(Layout(("a", "b"), ((1,), (1,)))))


@pytest.mark.parametrize(
    "text",
    [
        "# run 7\n# time_ms\n1.5\n3\n",
        "# layer, time (ms)\nb,3\na,1.5\n",
        "# unit: ms\n1.5 3\n",
        "// times in \u00b5s\n1500\n3000\n",
        "# milliseconds\n[1.5, 3]\n",
        "Backward times in ms\nlayer,time\na,1.5\nb,3\n",
        "   time_ms\nb      3.0\na      1.5\n",
        "1.5 ms\n3 ms\n",
        "b 3000 us\na 1.5 ms\n",
        "unit,layer,time\ns,b,0.003\nms,a,1.5\n",
        "# converted from ms\nlayer,seconds\na,0.0015\nb,0.003\n",
    ],
)
def test_the_unit_of_layer_times_is_applied_wherever_it_is_stated(saved, text):
    assert two_times(saved(text)) == pytest.approx([1.5e-3, 3e-3])


@pytest.mark.parametrize("text", ["# converted from ms\n0.5\n3\n", "0.5  # 500ms\n3\n"])
def test_a_mere_mention_of_a_unit_needs_a_statement(saved, text):
    with pytest.raises(ConfigurationError, match="line 1: 'ms' .*# times in seconds"):
        two_times(saved(text))
    assert two_times(saved(f"# times in seconds\n{text}")) == [0.5, 3]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1,5 ms\n3,5 ms\n", "line 1: .* decimal points"),
        ("time,unit\n1,ms\n3,min\n", "line 3: 'min' is not a known unit"),
        ("seconds,unit\n1,ms\n3,ms\n", "line 2: .* contradicts the header"),
        ("# in ms\n# in us\n1\n3\n", "line 2: this is a second unit"),
    ],
)
def test_an_unclear_unit_is_refused(saved, text, message):
    with pytest.raises(ConfigurationError, match=message):
        two_times(saved(text))
