"""Compare the cost of four training variants in one process, on a simulated 10 GbE network.

python -m mpiddl.examples.first_run
"""

import mpiddl

VARIANTS = (
    "bsp / allreduce / identity / whole / sgd:0.5",
    "local:4 / allreduce / identity / whole / sgd:0.5",
    "bsp / allreduce / ef+topk:0.1 / whole / sgd:0.5",
    "bsp / gossip:ring / identity / whole / sgd:0.5",
)


def main() -> None:
    """Print one line per variant: loss, bytes sent by all ranks, simulated seconds."""
    network = mpiddl.Network(alpha=20e-6, beta=0.8e-9)  # seconds per message, per byte
    print(f"{'loss':>9} {'bytes':>9} {'seconds':>9}   variant")
    for text in VARIANTS:
        variant = mpiddl.Variant.parse(text)
        problem = mpiddl.problem("breast_cancer", workers=8, seed=0)
        rounds = 200 // variant.sync.period  # the same number of gradients for all
        curve = mpiddl.simulate(mpiddl.Run(variant, problem, rounds), network)[0].curve
        assert curve is not None  # rank 0 records the curve
        last = {name: curve[name][-1] for name in ("loss", "bytes", "seconds")}
        print(f"{last['loss']:9.5f} {last['bytes']:9.0f} {last['seconds']:9.5f}   {text}")


if __name__ == "__main__":
    main()
