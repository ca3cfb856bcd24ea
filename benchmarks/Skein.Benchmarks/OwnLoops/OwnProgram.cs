using TorchSharp.Modules;
using static TorchSharp.torch;
using static TorchSharp.torch.nn;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Benchmarks.OwnLoops;

/// <summary>A model as a user would write it. <c>peers/own_loops_torch.py</c> has the same models as this file.</summary>
/// <param name="Model">The model.</param>
/// <param name="Sample">The shape of one input.</param>
/// <param name="BatchSize">The samples of a step.</param>
/// <param name="ReadsTokens">Whether the inputs are indices into the vocabulary.</param>
internal sealed record OwnProgram(Layer Model, long[] Sample, int BatchSize, bool ReadsTokens = false)
{
    public const int Vocabulary = 2000, Classes = 10;

    /// <summary>The vocabulary of a model that predicts a token at each position; null for a classifier.</summary>
    public int? PredictedTokens { get; init; }

    /// <summary>Whether it trains in bfloat16 mixed precision.</summary>
    public bool IsMixed { get; init; }

    public static OwnProgram Create(string name) => name switch
    {
        "mlp" => new(Sequential(Linear(784, 512), ReLU(), Dropout(0.2), Linear(512, 256), ReLU(), Linear(256, Classes)), [784], 128),
        "cnn" => new(CreateCnn(), [1, 28, 28], 64),
        "transformer" => new(new Encoder(), [128], 8, ReadsTokens: true),
        "lstm" => new(new Recurrent(), [64], 32, ReadsTokens: true),
        "tabular" => new(CreateTabular(), [40], 256),
        "vgg" => new(CreateVgg(), [3, 32, 32], 16),
        "resnet" => new(CreateResNet(), [3, 32, 32], 16),
        "gpt" => new(new Decoder(), [96], 8, ReadsTokens: true),
        "wide-mlp" => GpuPrograms.CreateMlp(),
        "word-lstm" => GpuPrograms.CreateLstm(),
        "resnet18" => GpuPrograms.CreateResNet(),
        "gpt-10m" => GpuPrograms.CreateGpt(vocabulary: 65, depth: 6, width: 384, context: 256, batchSize: 64),
        "gpt-124m" => GpuPrograms.CreateGpt(vocabulary: 50_304, depth: 12, width: 768, context: 1024, batchSize: 16),
        _ => throw new ArgumentException($"there is no program '{name}'", nameof(name)),
    };

    private static Conv2d Convolve(int inputs, int outputs, int stride = 1) => Conv2d(inputs, outputs, 3, stride, padding: 1);

    private static Sequential CreateCnn() => Sequential(
        Convolve(1, 32), BatchNorm2d(32), ReLU(), MaxPool2d(2), Convolve(32, 64), BatchNorm2d(64), ReLU(), MaxPool2d(2),
        Flatten(), Linear(3136, 128), ReLU(), Linear(128, Classes));

    private static Sequential CreateTabular() => Sequential(
        Linear(40, 128), BatchNorm1d(128), ReLU(), Dropout(0.3), Linear(128, 64), BatchNorm1d(64), ReLU(), Dropout(0.3),
        Linear(64, Classes));

    private static Sequential CreateVgg()
    {
        return Sequential(
            CreateBlock(3, 24), CreateBlock(24, 48), Flatten(), Linear(3072, 256), ReLU(), Dropout(0.5), Linear(256, Classes));

        static Sequential CreateBlock(int inputs, int outputs) =>
            Sequential(Convolve(inputs, outputs), ReLU(), Convolve(outputs, outputs), ReLU(), MaxPool2d(2), Dropout(0.25));
    }

    private static Sequential CreateResNet() => Sequential(
        Convolve(3, 16), new Residual(16), Convolve(16, 32, stride: 2), new Residual(32), AdaptiveAvgPool2d(1), Flatten(),
        Linear(32, Classes));

    private sealed class Encoder : Layer
    {
        private readonly Embedding embedding = Embedding(Vocabulary, 256);
        private readonly TransformerEncoder encoder = TransformerEncoder(TransformerEncoderLayer(256, 4, 1024), 2);
        private readonly Linear head = Linear(256, Classes);

        public Encoder() : base(nameof(Encoder)) => RegisterComponents();

        public override Tensor forward(Tensor input) => head.call(encoder.call(embedding.call(input.t())).mean([0]));
    }

    private sealed class Recurrent : Layer
    {
        private readonly Embedding embedding = Embedding(Vocabulary, 128);
        private readonly LSTM lstm = LSTM(128, 256, 2, batchFirst: true);
        private readonly Linear head = Linear(256, Classes);

        public Recurrent() : base(nameof(Recurrent)) => RegisterComponents();

        public override Tensor forward(Tensor input) => head.call(lstm.call(embedding.call(input)).Item1.select(1, -1));
    }

    private sealed class Residual : Layer
    {
        private readonly Sequential branch;

        public Residual(int width) : base(nameof(Residual))
        {
            branch = Sequential(Convolve(width, width), BatchNorm2d(width), ReLU(), Convolve(width, width), BatchNorm2d(width));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => (input + branch.call(input)).relu();
    }

    private sealed class Decoder : Layer
    {
        private const int Width = 192, Heads = 6;

        private readonly Embedding embedding = Embedding(Vocabulary, Width);
        private readonly LayerNorm norm = LayerNorm(Width);
        private readonly Linear projections = Linear(Width, 3 * Width);
        private readonly Sequential mlp =
            Sequential(LayerNorm(Width), Linear(Width, 4 * Width), GELU(), Linear(4 * Width, Width), Dropout(0.1));

        private readonly Linear head = Linear(Width, Classes);

        public Decoder() : base(nameof(Decoder)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = embedding.call(input);
            Tensor[] parts = projections.call(norm.call(hidden)).unflatten(2, 3 * Heads, Width / Heads).transpose(1, 2).chunk(3, 1);
            hidden += functional.scaled_dot_product_attention(parts[0], parts[1], parts[2], is_casual: true).transpose(1, 2).flatten(2);
            return head.call((hidden + mlp.call(hidden)).mean([1]));
        }
    }
}
