using Skein.Training;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.CrossEntropy;
using Skein.Training.Kernels.Products;
using Skein.Training.LibTorch;
using Skein.Training.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Transformers;

/// <summary>
/// A decoder-only transformer: token ids (int64, [n, t]) to the logits of each position's next token ([n, t, vocabulary]), as Radford et
/// al. 2019 arrange its layers, with their initialization. No longer input than the context, where positions are learned. With
/// <see cref="GptConfiguration.Encoder"/> it is a BERT classifier instead (<see cref="EncoderInput"/>, <see cref="ClassifierLayer"/>).
/// A decoder also takes packed rows; see <see cref="InputLayer"/>.
/// </summary>
/// <remarks>
/// By default, weights start from N(0, 0.02²), and residual output projections are scaled by 1/√(2 × layers). The query, key and value
/// projections are separate layers, for tensor parallelism.
/// </remarks>
internal sealed class Gpt : nn.Module<Tensor, Tensor>, ILayeredModel
{
    private const double InitialDeviation = 0.02, ScaledEmbeddingDeviation = 0.5;

    private readonly ModuleList<nn.Module<Tensor, Tensor>> layers;
    private readonly RotaryPositions?[] rotaries;
    private readonly Dictionary<int, SlidingWindow> windows;
    private readonly bool isDecoder;

    internal Gpt(GptConfiguration shape)
        : base(nameof(Gpt))
    {
        shape.Validate();
        rotaries = RotariesOf(shape);
        windows = shape.Windows.OfType<int>().Distinct().ToDictionary(static size => size, static size => new SlidingWindow(size));
        ShortContext = shape.Rotary?.LongRope?.Context;
        isDecoder = shape.Encoder is null;
        Embedding tokens = Embedding(shape, shape.Vocabulary);
        layers = nn.ModuleList<nn.Module<Tensor, Tensor>>(
        [
            shape.Encoder is null ? new InputLayer(shape, tokens) : new EncoderInput(shape, tokens),
            .. rotaries.Select((rotary, layer) =>
                new Block(shape, rotary, FindWindow(layer), isLast: layer == shape.Layers - 1)),
            shape.Encoder is null ? new OutputLayer(shape, tokens) : new ClassifierLayer(shape),
        ]);
        RegisterComponents();

        SlidingWindow? FindWindow(int layer) => shape.Windows.ElementAtOrDefault(layer) is { } size ? windows[size] : null;
    }

    /// <inheritdoc/>
    public ModuleList<nn.Module<Tensor, Tensor>> Layers => layers;

    /// <summary>The length beyond which LongRoPE switches its frequencies, for the earlier tokens too; null without LongRoPE.</summary>
    internal int? ShortContext { get; }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        // In the caller's dispose scope, since recomputed layers need them again in the backward pass.
        PackedExamples? examples = isDecoder && input.shape is [_, 2, _] ? FindExamples(input) : null;
        using var scope = NewDisposeScope();
        using IDisposable packing = PackedExamples.Enter(examples);
        Tensor states = input.alias();
        foreach (nn.Module<Tensor, Tensor> layer in layers)
        {
            // The graph keeps the layer's input if it needs it.
            using Tensor before = states;
            states = layer.call(before);
        }

        return states.MoveToOuterDisposeScope();
    }

    /// <summary>Reads the next tokens of some texts, and returns the logits [n, vocabulary] of what follows each.</summary>
    /// <param name="input">[n, t]: the next tokens of each text.</param>
    /// <param name="caches">One for each text, with room for its tokens. All stay on one side of <see cref="ShortContext"/>.</param>
    /// <remarks>Several threads may call it at once, each with its own caches.</remarks>
    internal Tensor Read(Tensor input, IReadOnlyList<KeyValueCache> caches)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        using IDisposable products = RowProducts.Prefer();
        var texts = new CachedTexts(caches, input);
        // In a model that is being trained, activation checkpointing may have wrapped the layers.
        Tensor hidden = ((InputLayer)ModuleTree.Unwrap(layers[0])).Read(input, texts);
        for (int layer = 1; layer < layers.Count - 1; layer++)
        {
            using Tensor before = hidden;
            hidden = ((Block)ModuleTree.Unwrap(layers[layer])).Read(before, texts, layer - 1);
        }

        foreach (KeyValueCache cache in caches) cache.Advance((int)input.shape[1]);
        return layers[layers.Count - 1].call(hidden.narrow(1, -1, 1)).squeeze(1).MoveToOuterDisposeScope();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            foreach (RotaryPositions? rotary in rotaries) rotary?.Dispose();
            foreach (SlidingWindow window in windows.Values) window.Dispose();
        }

        base.Dispose(disposing);
    }

    internal static nn.Module<Tensor, Tensor> Norm(GptConfiguration shape, int? width = null) => shape.Normalization == Normalization.Layer
        ? nn.LayerNorm(width ?? shape.Width, eps: shape.NormEpsilon, bias: shape.HasBias)
        : new RmsNorm(width ?? shape.Width, shape.NormEpsilon, addsOne: shape.Normalization == Normalization.RootMeanSquarePlusOne);

    /// <summary>
    /// A layer whose output is added to the residual stream: the sum of all of them keeps its size however many there are.
    /// </summary>
    internal static Linear ResidualLinear(GptConfiguration shape, int inputs, int outputs, bool hasBias) =>
        Linear(shape, inputs, outputs, hasBias, InitialDeviation / Math.Sqrt(2 * shape.Layers));

    internal static Embedding Embedding(GptConfiguration shape, int rows)
    {
        if (shape.DefersWeights) return DeferredWeights.Create(() => Embedding(shape with { DefersWeights = false }, rows));
        Embedding table = nn.Embedding(shape.IsPretrained ? 0 : rows, shape.Width);
        if (shape.IsPretrained)
        {
            using var noGradient = no_grad();
            using Tensor placeholder = Placeholder(rows, shape.Width);
            table.parameters().Single().set_(placeholder);
        }
        else
        {
            nn.init.normal_(table.parameters().Single(), 0, ChooseEmbeddingDeviation(shape));
        }

        return table;
    }

    private static PackedExamples FindExamples(Tensor packed) =>
        PackedExamples.Find(PinnedMemory.PreferHost(packed).select(1, 1).eq(0), packed.device);

    private static double ChooseEmbeddingDeviation(GptConfiguration shape)
    {
        if (!shape.ScalesInitialWeights) return InitialDeviation;
        // A tied table is also the head, whose logits must start small.
        if (shape.TiesEmbeddings) return ScaledEmbeddingDeviation / Math.Sqrt(shape.Width);
        return shape.InitialGains.Body * ScaledEmbeddingDeviation / shape.EmbeddingScale;
    }

    // One for each block. Blocks with the same scheme share their table.
    private static RotaryPositions?[] RotariesOf(GptConfiguration shape)
    {
        RotaryPositions? common = shape.Positions == PositionEncoding.Rotary ? new(shape.HeadWidth, shape.Rotary) : null;
        if (shape.BlockRotaries.Count == 0) return [.. Enumerable.Repeat(common, shape.Layers)];
        Dictionary<RotaryScheme, RotaryPositions> tables = shape.BlockRotaries.OfType<RotaryScheme>().Distinct()
            .ToDictionary(static scheme => scheme, scheme => new RotaryPositions(shape.HeadWidth, scheme));
        return [.. shape.BlockRotaries.Select(scheme => scheme is null ? null : tables[scheme])];
    }

    private static Tensor Placeholder(params long[] shape)
    {
        using Tensor element = zeros(1);
        return element.expand(shape);
    }

    internal static Linear Linear(GptConfiguration shape, int inputs, int outputs, bool hasBias) =>
        Linear(shape, inputs, outputs, hasBias, ChooseDeviation(shape, inputs, shape.InitialGains.Body));

    internal static Linear Head(GptConfiguration shape) =>
        Linear(shape, shape.Width, shape.Vocabulary, hasBias: false, ChooseDeviation(shape, shape.Width, shape.InitialGains.Head));

    private static double ChooseDeviation(GptConfiguration shape, int inputs, double gain) =>
        shape.ScalesInitialWeights ? gain / Math.Sqrt(inputs) : InitialDeviation;

    private static Linear Linear(GptConfiguration shape, int inputs, int outputs, bool hasBias, double deviation)
    {
        if (shape.IsPretrained)
        {
            return nn.Linear(nn.Parameter(Placeholder(outputs, inputs)), hasBias ? nn.Parameter(Placeholder(outputs)) : null);
        }

        if (shape.DefersWeights)
        {
            return DeferredWeights.Create(() => Linear(shape with { DefersWeights = false }, inputs, outputs, hasBias, deviation));
        }

        Linear linear = nn.Linear(inputs, outputs, hasBias);
        nn.init.normal_(linear.weight, 0, deviation);
        if (linear.bias is { } bias) nn.init.zeros_(bias);
        return linear;
    }
}

/// <summary>
/// The first layer: token ids [n, t] to vectors [n, t, w]. Packed rows, which stack the ids and each token's position in its example as
/// [n, 2, t], become <see cref="MaskedStates"/> if the layers are called one by one, as in a pipeline.
/// </summary>
internal sealed class InputLayer : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> tokens;
    private readonly nn.Module<Tensor, Tensor>? positions;
    private readonly nn.Module<Tensor, Tensor> dropout;

    // A module, so that sequence parallelism can slice the mask like the positions.
    private readonly nn.Module<Tensor, Tensor> starts;
    private readonly GptConfiguration shape;

    internal InputLayer(GptConfiguration shape, Embedding tokens)
        : base(nameof(InputLayer))
    {
        this.tokens = tokens;
        if (shape.Positions == PositionEncoding.Learned) positions = Gpt.Embedding(shape, shape.Context);
        dropout = nn.Dropout(shape.EmbeddingDropout);
        starts = nn.Identity();
        this.shape = shape;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => Read(input, texts: null);

    /// <summary>Does the same for tokens that follow those in the caches of some texts.</summary>
    internal Tensor Read(Tensor input, CachedTexts? texts)
    {
        long end = (texts?.Longest ?? 0) + input.shape[^1];
        if (positions is not null && end > shape.Context)
        {
            throw new ArgumentException($"{end} tokens exceed the model's context length of {shape.Context}", nameof(input));
        }

        using var scope = NewDisposeScope();
        Tensor? packed = input.shape is [_, 2, _] ? input.select(1, 1) : null;
        Tensor vectors = tokens.call(packed is null ? input : input.select(1, 0));
        if (shape.WidensWeights) vectors = vectors.to(float32);
        if (shape.EmbeddingScale != 1) vectors *= tensor(shape.EmbeddingScale, vectors.dtype, CPU);
        if (positions is not null) vectors += positions.call(packed ?? texts?.Positions ?? arange(0, end, int64, input.device));
        vectors = dropout.call(vectors);
        if (packed is null || PackedExamples.Current is not null) return vectors.MoveToOuterDisposeScope();
        return MaskedStates.Join(vectors, starts.call(packed.eq(0)).unsqueeze(2)).MoveToOuterDisposeScope();
    }
}

/// <summary>The last layer: vectors [n, t, w] to logits [n, t, vocabulary], or to the loss of <see cref="ChunkedCrossEntropy"/>.</summary>
internal sealed class OutputLayer : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> norm;
    private readonly nn.Module<Tensor, Tensor> projection;

    internal OutputLayer(GptConfiguration shape, Embedding tokens)
        : base(nameof(OutputLayer))
    {
        norm = Gpt.Norm(shape);
        // Not tokens.weight: TorchSharp makes a new object for each call, and optimizers tell parameters apart by object.
        projection = shape.TiesEmbeddings
            ? nn.Linear(tokens.parameters().Single())
            : Gpt.Head(shape);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        return ChunkedCrossEntropy.Project(projection, norm.call(input)).MoveToOuterDisposeScope();
    }
}
