using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>Models as users write them, in plain TorchSharp. Tensor parallelism splits their <c>up</c> and <c>down</c>.</summary>
internal static class ZooModels
{
    public const int Width = 8, Classes = 3, Words = 9;

    // Two and three ranks divide it.
    private const int Hidden = 12;

    public static Sequential Around(nn.Module<Tensor, Tensor> middle) =>
        nn.Sequential(("first", nn.Linear(Width, Width)), ("middle", middle), ("block", new Block()), ("head", nn.Linear(Width, Classes)));

    public static Sequential Layers() => Around(new Block());

    public static Sequential Tagger(bool isTied, bool isSparse)
    {
        Embedding words = nn.Embedding(Words, Width, sparse: isSparse);
        Linear head = nn.Linear(Width, Words, hasBias: false);
        if (isTied) words.weight = head.weight;
        return nn.Sequential(("words", words), ("block", new Block()), ("norm", nn.LayerNorm(Width)), ("head", head));
    }

    internal sealed class Block : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> up = nn.Linear(Width, Hidden);
        private readonly nn.Module<Tensor, Tensor> down = nn.Linear(Hidden, Width);

        public Block()
            : base(nameof(Block)) => RegisterComponents();

        public override Tensor forward(Tensor input) => input + down.call(up.call(input).tanh());
    }

    internal sealed class TypedBlock : nn.Module<Tensor, Tensor>
    {
        private readonly Linear up = nn.Linear(Width, Hidden);
        private readonly Linear down = nn.Linear(Hidden, Width);

        public TypedBlock()
            : base(nameof(TypedBlock)) => RegisterComponents();

        public override Tensor forward(Tensor input) => input + down.call(up.call(input).tanh());
    }

    internal sealed class Residual : nn.Module<Tensor, Tensor>
    {
        private readonly Parameter gain = new(ones(Width));
        private readonly ModuleList<Block> blocks = nn.ModuleList(new Block(), new Block(), new Block());
        private readonly Linear head = nn.Linear(Width, Classes);

        public Residual()
            : base(nameof(Residual)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = input;
            foreach (Block block in blocks) hidden = block.call(hidden) * gain;
            return head.call(hidden);
        }
    }

    internal sealed class Attention : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly Linear projection = nn.Linear(Width, 3 * Width);
        private readonly Block mlp = new();

        public Attention()
            : base(nameof(Attention)) => RegisterComponents();

        public override Tensor forward(Tensor input, Tensor padding)
        {
            Tensor[] parts = projection.call(input).chunk(3, -1);
            Tensor scores = parts[0].matmul(parts[1].transpose(1, 2)).masked_fill(padding.unsqueeze(1), -1e9);
            return mlp.call(input + scores.softmax(-1).matmul(parts[2]));
        }
    }

    internal sealed class Encoder : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly Embedding words = nn.Embedding(Words, Width, padding_idx: 0);
        private readonly ModuleList<Attention> layers = nn.ModuleList(new Attention(), new Attention());
        private readonly Linear head = nn.Linear(Width, Words);

        public Encoder()
            : base(nameof(Encoder)) => RegisterComponents();

        public override Tensor forward(Tensor tokens, Tensor padding)
        {
            Tensor hidden = words.call(tokens);
            foreach (Attention layer in layers) hidden = layer.call(hidden, padding);
            return head.call(hidden);
        }
    }

    internal sealed class Normalized : nn.Module<Tensor, Tensor>
    {
        private readonly Conv2d convolution = nn.Conv2d(2, 2, 3, padding: 1, bias: false);
        private readonly BatchNorm2d norm = nn.BatchNorm2d(2);

        public Normalized()
            : base(nameof(Normalized)) => RegisterComponents();

        public override Tensor forward(Tensor input) => norm.call(convolution.call(input.view(input.shape[0], 2, 2, 2))).flatten(1);
    }

    internal sealed class Recurrent : nn.Module<Tensor, Tensor>
    {
        private readonly LSTM memory = nn.LSTM(2, Width, batchFirst: true);

        public Recurrent()
            : base(nameof(Recurrent)) => RegisterComponents();

        public override Tensor forward(Tensor input) => memory.call(input.view(input.shape[0], Width / 2, 2), null).Item2[0];
    }

    /// <summary>Calls one block twice, and another never.</summary>
    internal sealed class Shared : nn.Module<Tensor, Tensor>
    {
        private readonly ModuleList<Block> blocks = nn.ModuleList(new Block(), new Block());

        public Shared()
            : base(nameof(Shared)) => RegisterComponents();

        public override Tensor forward(Tensor input) => blocks[0].call(blocks[0].call(input));
    }

    /// <summary>Sends each row to one expert, and does not call an expert without rows, so the ranks call different modules.</summary>
    internal sealed class Mixture : nn.Module<Tensor, Tensor>
    {
        private readonly Linear router = nn.Linear(Width, 4);
        private readonly ModuleList<Block> experts = nn.ModuleList(new Block(), new Block(), new Block(), new Block());

        public Mixture()
            : base(nameof(Mixture)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            (Tensor gate, Tensor choice) = router.call(input).softmax(1).max(1);
            Tensor output = zeros_like(input, requires_grad: false);
            for (int expert = 0; expert < experts.Count; expert++)
            {
                Tensor rows = choice.eq(expert).nonzero().flatten();
                if (rows.numel() > 0) output = output.index_add(0, rows, experts[expert].call(input.index_select(0, rows)), 1);
            }

            return input + (gate.unsqueeze(1) * output);
        }
    }

    internal sealed class Towers : nn.Module<Tensor, Tensor, (Tensor Queries, Tensor Documents)>
    {
        private readonly Sequential query = Layers();
        private readonly Sequential document = Layers();

        public Towers()
            : base(nameof(Towers)) => RegisterComponents();

        public override (Tensor Queries, Tensor Documents) forward(Tensor queries, Tensor documents) =>
            (query.call(queries), document.call(documents));
    }

    /// <summary>Scores real rows, or the rows that its generator makes of noise.</summary>
    internal sealed class Gan : nn.Module<Tensor, bool, Tensor>
    {
        private readonly Block generator = new();
        private readonly Sequential critic = Layers();

        public Gan()
            : base(nameof(Gan)) => RegisterComponents();

        public override Tensor forward(Tensor rows, bool isNoise) => critic.call(isNoise ? generator.call(rows) : rows).mean([1]);
    }
}
