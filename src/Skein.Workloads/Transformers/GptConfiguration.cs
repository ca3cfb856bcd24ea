using Skein.Training.Kernels.Activations;

namespace Skein.Workloads.Transformers;

/// <summary>The ways in which a transformer knows the order of its tokens.</summary>
internal enum PositionEncoding
{
    /// <summary>A learned vector for each position, added to the token's (Radford et al. 2019).</summary>
    Learned,

    /// <summary>Queries and keys rotated by their position (<see cref="RotaryPositions"/>).</summary>
    Rotary,
}

/// <summary>The ways in which a transformer normalizes what its layers read.</summary>
internal enum Normalization
{
    /// <summary>Mean 0 and variance 1 (Ba, Kiros and Hinton 2016).</summary>
    Layer,

    /// <summary>Root mean square 1 (<see cref="RmsNorm"/>).</summary>
    RootMeanSquare,

    /// <summary>The same with the factor 1 + weight, as in Gemma.</summary>
    RootMeanSquarePlusOne,
}

/// <summary>The shape of a <see cref="Gpt"/>. Immutable.</summary>
internal sealed record GptConfiguration
{
    private readonly int? headWidth;
    private readonly bool? hasQueryBias, hasOutputBias;
    private readonly double? attentionDropout, embeddingDropout;

    /// <summary>The number of different tokens, 1 or more.</summary>
    public required int Vocabulary { get; init; }

    /// <summary>The most tokens that it can look at, 1 or more.</summary>
    public required int Context { get; init; }

    /// <summary>The number of blocks, 1 or more.</summary>
    public required int Layers { get; init; }

    /// <summary>The hidden size; a multiple of <see cref="Heads"/> unless <see cref="HeadWidth"/> is set.</summary>
    public required int Width { get; init; }

    /// <summary>Attention heads in each block, 1 or more.</summary>
    public required int Heads { get; init; }

    /// <summary>The way in which it knows the order of its tokens.</summary>
    public PositionEncoding Positions { get; init; } = PositionEncoding.Rotary;

    /// <summary>The way in which it normalizes.</summary>
    public Normalization Normalization { get; init; } = Normalization.RootMeanSquare;

    /// <summary>True when linear layers and layer norms have a bias.</summary>
    public bool HasBias { get; init; }

    /// <summary>True when the last layer's weight is the table of token embeddings (Press and Wolf 2017).</summary>
    public bool TiesEmbeddings { get; init; }

    /// <summary>
    /// The part of the embeddings, of the attention weights and of each layer's output that is dropped in training, from 0 to
    /// below 1.
    /// </summary>
    public double Dropout { get; init; }

    /// <summary>The length of a head's query; even where positions are rotary.</summary>
    public int HeadWidth { get => headWidth ?? Width / Heads; init => headWidth = value; }

    /// <summary>Key and value heads, which divide <see cref="Heads"/> (Ainslie et al. 2023, "GQA"). Default: as many.</summary>
    public int KeyValueHeads { get => field == 0 ? Heads : field; init; }

    /// <summary>The width inside the feed-forward layers. Default: four times <see cref="Width"/>.</summary>
    public int InnerWidth { get => field == 0 ? 4 * Width : field; init; }

    /// <summary>The activation function of the feed-forward layers.</summary>
    public Activation Activation { get; init; }

    /// <summary>True when the activated projection gates a second one (Shazeer 2020, "GLU variants improve transformer").</summary>
    public bool IsGated { get; init; }

    /// <summary>True when the query, key and value projections have a bias. Default: <see cref="HasBias"/>.</summary>
    public bool HasQueryBias { get => hasQueryBias ?? HasBias; init => hasQueryBias = value; }

    /// <summary>True when attention's output projection has a bias. Default: <see cref="HasBias"/>.</summary>
    public bool HasOutputBias { get => hasOutputBias ?? HasBias; init => hasOutputBias = value; }

    /// <summary>True when each head's query and key are normalized, as in Qwen3.</summary>
    public bool NormalizesQueries { get; init; }

    /// <summary>The ε of the norms.</summary>
    public double NormEpsilon { get; init; } = 1e-5;

    /// <summary>The rotary embeddings of a Hugging Face model; null for those of the built-in models.</summary>
    public RotaryScheme? Rotary { get; init; }

    /// <summary>The rotary embeddings of each block where the blocks differ, null for one without any; else empty.</summary>
    public IReadOnlyList<RotaryScheme?> BlockRotaries { get; init; } = [];

    /// <summary>Attention divides its scores by the square root of this. Null: <see cref="HeadWidth"/>.</summary>
    public double? QueryScalar { get; init; }

    /// <summary>The factor of the token embeddings.</summary>
    public double EmbeddingScale { get; init; } = 1;

    /// <summary>True when the outputs of attention and of the feed-forward layers are normalized too, as in Gemma.</summary>
    public bool NormalizesOutputs { get; init; }

    /// <summary>True when the matrices may have half precision, but the activations are float32 all the same.</summary>
    public bool WidensWeights { get; init; }

    /// <summary>The sliding attention window of each block, in tokens including the query's own; null or missing for none.</summary>
    public IReadOnlyList<int?> Windows { get; init; } = [];

    public bool HasDropout => Dropout > 0 || AttentionDropout > 0 || EmbeddingDropout > 0;

    /// <summary>The dropout rate of the attention weights. Default: <see cref="Dropout"/>.</summary>
    public double AttentionDropout { get => attentionDropout ?? Dropout; init => attentionDropout = value; }

    /// <summary>The dropout rate of the embeddings. Default: <see cref="Dropout"/>.</summary>
    public double EmbeddingDropout { get => embeddingDropout ?? Dropout; init => embeddingDropout = value; }

    /// <summary>Makes the model a BERT classifier; null for a causal language model.</summary>
    public EncoderSettings? Encoder { get; init; }

    /// <summary>True when weights will be loaded, so that the matrices are created as placeholders without memory.</summary>
    public bool IsPretrained { get; init; }

    /// <summary>
    /// Whether new embeddings, and the layers that read the residual stream, start with outputs of about unit size. Muon's large first
    /// steps would drown the small weights of GPT-2's initialization.
    /// </summary>
    public bool ScalesInitialWeights { get; init; }

    /// <summary>Further factors on the weights of <see cref="ScalesInitialWeights"/>: on an untied head, and on the others.</summary>
    public (double Body, double Head) InitialGains { get; init; } = (1, 1);

    /// <summary>Whether new matrices are <c>DeferredWeights</c>, which each rank initializes only as far as it needs them.</summary>
    public bool DefersWeights { get; init; }

    /// <summary>
    /// The floating-point operations that training takes for one token, forward and backward: 6·N + 12·L·w·t (Chowdhery et al. 2022,
    /// "PaLM", appendix B), N counting the weights of matrix products only: what is looked up in a table multiplies nothing.
    /// </summary>
    public double FlopsPerToken
    {
        get
        {
            double block = Width * ((2.0 * (Heads + KeyValueHeads) * HeadWidth) + ((IsGated ? 3.0 : 2.0) * InnerWidth));
            double weights = (Layers * block) + (Encoder is null ? (double)Vocabulary * Width : 0);
            return (6 * weights) + (12.0 * Layers * Heads * HeadWidth * Context);
        }
    }

    /// <summary>0.5 million parameters for a vocabulary of 256: trains in minutes on one core.</summary>
    public static GptConfiguration Tiny(int vocabulary, int context) =>
        new() { Vocabulary = vocabulary, Context = context, Layers = 4, Width = 96, Heads = 4 };

    /// <summary>10.8 million parameters for a vocabulary of 256.</summary>
    public static GptConfiguration Small(int vocabulary, int context) =>
        new() { Vocabulary = vocabulary, Context = context, Layers = 6, Width = 384, Heads = 6 };

    /// <summary>
    /// The smallest of the four in Radford et al. 2019, "Language models are unsupervised multitask learners": 124,439,808 parameters
    /// for its own vocabulary of 50,257 and context of 1,024.
    /// </summary>
    public static GptConfiguration Gpt2(int vocabulary, int context) => new()
    {
        Vocabulary = vocabulary,
        Context = context,
        Layers = 12,
        Width = 768,
        Heads = 12,
        Positions = PositionEncoding.Learned,
        Normalization = Normalization.Layer,
        HasBias = true,
        TiesEmbeddings = true,
    };

    /// <exception cref="ArgumentException">Something is out of range, or does not divide.</exception>
    public void Validate()
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(Vocabulary, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Context, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Layers, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Width, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Heads, 1);
        if (headWidth is null && Width % Heads != 0)
        {
            throw new ArgumentException($"the model width {Width} is not divisible by {Heads} heads");
        }

        if (Heads % KeyValueHeads != 0)
        {
            throw new ArgumentException($"the {Heads} attention heads are not divisible by {KeyValueHeads} key-value heads");
        }

        if (Positions == PositionEncoding.Rotary && HeadWidth % 2 != 0)
        {
            throw new ArgumentException($"rotary position embeddings need an even head width, but it is {HeadWidth} ({Width} / {Heads})");
        }

        if (!(Dropout >= 0 && Dropout < 1))
        {
            throw new ArgumentOutOfRangeException(nameof(Dropout), Dropout, "dropout must be at least 0 and less than 1");
        }
    }
}
