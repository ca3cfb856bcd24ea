using TorchSharp.Modules;
using static TorchSharp.torch;
using static TorchSharp.torch.nn;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Benchmarks.OwnLoops;

/// <summary>Programs of the sizes that users train on a GPU. <c>peers/gpu_torch.py</c> has the same models.</summary>
internal static class GpuPrograms
{
    public static OwnProgram CreateMlp() =>
        new(Sequential(Linear(784, 1024), ReLU(), Linear(1024, 1024), ReLU(), Linear(1024, OwnProgram.Classes)), [784], 256);

    public static OwnProgram CreateLstm()
    {
        const int words = 10_000;
        return new(new WordLstm(words), [64], 64, ReadsTokens: true) { PredictedTokens = words };
    }

    /// <summary>The ResNet-18 for CIFAR-10, which keeps the resolution in its first layer.</summary>
    public static OwnProgram CreateResNet()
    {
        Sequential model = Sequential(
            Convolve(3, 64, kernel: 3, stride: 1), ReLU(),
            new Block(64, 64), new Block(64, 64), new Block(64, 128), new Block(128, 128),
            new Block(128, 256), new Block(256, 256), new Block(256, 512), new Block(512, 512),
            AdaptiveAvgPool2d(1), Flatten(), Linear(512, OwnProgram.Classes));
        return new(model, [3, 32, 32], 128) { IsMixed = true };
    }

    public static OwnProgram CreateGpt(int vocabulary, int depth, int width, int context, int batchSize) =>
        new(new Gpt(vocabulary, depth, width, context), [context], batchSize, ReadsTokens: true)
        {
            PredictedTokens = vocabulary,
            IsMixed = true,
        };

    private static Sequential Convolve(int inputs, int outputs, int kernel, int stride) =>
        Sequential(Conv2d(inputs, outputs, kernel, stride, padding: kernel / 2, bias: false), BatchNorm2d(outputs));

    // A block that doubles the channels halves the resolution.
    private sealed class Block : Layer
    {
        private readonly Layer branch;
        private readonly Layer shortcut;

        public Block(int inputs, int outputs) : base(nameof(Block))
        {
            int stride = outputs / inputs;
            branch = Sequential(Convolve(inputs, outputs, kernel: 3, stride), ReLU(), Convolve(outputs, outputs, kernel: 3, stride: 1));
            shortcut = stride == 1 ? Identity() : Convolve(inputs, outputs, kernel: 1, stride);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => (branch.call(input) + shortcut.call(input)).relu();
    }

    private sealed class WordLstm : Layer
    {
        private readonly Embedding embedding;
        private readonly LSTM lstm = LSTM(256, 512, 2, batchFirst: true);
        private readonly Linear head;

        public WordLstm(int words) : base(nameof(WordLstm))
        {
            embedding = Embedding(words, 256);
            head = Linear(512, words);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => head.call(lstm.call(embedding.call(input)).Item1).flatten(0, 1);
    }

    private sealed class GptLayer : Layer
    {
        private const int HeadWidth = 64;

        private readonly Sequential projections;
        private readonly Linear output;
        private readonly Sequential mlp;

        public GptLayer(int width) : base(nameof(GptLayer))
        {
            projections = Sequential(LayerNorm(width), Linear(width, 3 * width));
            output = Linear(width, width);
            mlp = Sequential(LayerNorm(width), Linear(width, 4 * width), GELU(), Linear(4 * width, width));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor[] parts = projections.call(input).unflatten(2, -1, HeadWidth).transpose(1, 2).chunk(3, 1);
            Tensor attended = functional.scaled_dot_product_attention(parts[0], parts[1], parts[2], is_casual: true);
            Tensor hidden = input + output.call(attended.transpose(1, 2).flatten(2));
            return hidden + mlp.call(hidden);
        }
    }

    private sealed class Gpt : Layer
    {
        private readonly Embedding embedding;
        private readonly Embedding positions;
        private readonly Sequential layers;
        private readonly Sequential head;

        public Gpt(int vocabulary, int depth, int width, int context) : base(nameof(Gpt))
        {
            embedding = Embedding(vocabulary, width);
            positions = Embedding(context, width);
            layers = Sequential(Enumerable.Range(0, depth).Select(Layer (_) => new GptLayer(width)));
            head = Sequential(LayerNorm(width), Linear(width, vocabulary, hasBias: false));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = embedding.call(input) + positions.call(arange(input.shape[1], device: input.device));
            return head.call(layers.call(hidden)).flatten(0, 1);
        }
    }
}
