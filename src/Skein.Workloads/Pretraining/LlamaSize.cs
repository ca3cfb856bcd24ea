using System.Text.Json.Nodes;

namespace Skein.Workloads.Pretraining;

/// <summary>The dimensions of a Llama with a given number of parameters.</summary>
/// <remarks>
/// Both widths are multiples of 32, as GGUF's 8-bit blocks need, and the heads divide among four ranks. In a large model, the widths are
/// multiples of 256, as llama.cpp's K-quants need, and the heads divide among eight GPUs.
/// </remarks>
internal sealed record LlamaSize(int Width, int Layers, int InnerWidth, bool TiesEmbeddings)
{
    public const long LargeParameters = 100_000_000;

    private const int LargeStep = 256, LargeHeadGroup = 8, WidestLargeHead = 128;
    private const int Step = 32, HeadGroup = 4, WidestHead = 64, FewestLayers = 2;
    private const double Tolerance = 1.25, MaxEmbeddingShare = 0.6;

    private bool IsLarge { get; init; }

    private int Heads => IsLarge ? CountHeads(LargeHeadGroup, WidestLargeHead) : CountHeads(HeadGroup, WidestHead);

    /// <exception cref="ArgumentException">The vocabulary is too large for so few parameters.</exception>
    public static LlamaSize Fit(long parameters, int vocabulary)
    {
        LlamaSize untied = Fit(parameters, vocabulary, ties: false);
        if (untied.CountEmbeddings(vocabulary) <= MaxEmbeddingShare * parameters && Fits(untied)) return untied;
        LlamaSize tied = Fit(parameters, vocabulary, ties: true);
        if (Fits(tied)) return tied;
        throw new ArgumentException(
            $"--model-size is {parameters:N0}, but the smallest model for a vocabulary of {vocabulary:N0} tokens has "
            + $"{tied.CountParameters(vocabulary):N0} parameters: raise it, or use a smaller --vocabulary");

        bool Fits(LlamaSize size) => size.CountParameters(vocabulary) <= Tolerance * parameters;
    }

    /// <summary>Returns the dimensions that a run has stored, or else records these.</summary>
    public LlamaSize Resolve(ResolvedGroup stored) => new(
        stored.Choose("width", Width),
        stored.Choose("layers", Layers),
        stored.Choose("inner-width", InnerWidth),
        stored.Choose("tied-embeddings", TiesEmbeddings))
    {
        IsLarge = IsLarge && stored.Choose("wide-heads", true),
    };

    /// <summary>Returns the content of <c>config.json</c>, without the fields that follow from the tokenizer.</summary>
    public JsonObject ToConfig(int context) => new()
    {
        ["model_type"] = "llama",
        ["hidden_size"] = Width,
        ["intermediate_size"] = InnerWidth,
        ["num_hidden_layers"] = Layers,
        ["num_attention_heads"] = Heads,
        ["num_key_value_heads"] = Heads,
        ["hidden_act"] = "silu",
        ["max_position_embeddings"] = context,
        ["rms_norm_eps"] = 1e-5,
        ["rope_theta"] = 10_000,
        ["tie_word_embeddings"] = TiesEmbeddings,
    };

    // The nearest model of usual proportions gives the width. The depth, and then the feed-forward layers, make up the difference.
    private static LlamaSize Fit(long parameters, int vocabulary, bool ties)
    {
        bool isLarge = parameters >= LargeParameters;
        int step = isLarge ? LargeStep : Step;
        LlamaSize usual = (isLarge ? ListLargeWidths() : ListWidths()).Select(width => CreateUsual(width, ties))
            .Where(size => size.Width == step || size.CountEmbeddings(vocabulary) < parameters)
            .MinBy(size => Math.Abs(Math.Log(size.CountParameters(vocabulary) / parameters)))!;
        double ofBlocks = parameters - usual.CountEmbeddings(vocabulary);
        int layers = Math.Max(FewestLayers, (int)Math.Round(ofBlocks / usual.CountBlock()));
        double inner = ((ofBlocks / layers / usual.Width) - (4.0 * usual.Width)) / 3;
        return usual with { Layers = layers, InnerWidth = Math.Max(usual.Width, RoundWidth(inner, step)), IsLarge = isLarge };
    }

    private static IEnumerable<int> ListWidths()
    {
        for (int width = Step; width <= 256; width += Step) yield return width;
        for (int width = 320; width <= 512; width += 2 * Step) yield return width;
        for (int width = 768; width <= 32_768; width += HeadGroup * WidestHead) yield return width;
    }

    private static IEnumerable<int> ListLargeWidths()
    {
        for (int width = LargeStep; width <= 2048; width += LargeStep) yield return width;
        for (int width = 3072; width <= 32_768; width += LargeHeadGroup * WidestLargeHead) yield return width;
    }

    // That gives 4 layers at a width of 128, 12 at 768 like GPT-2, and 32 at 4,096 like Llama.
    private static LlamaSize CreateUsual(int width, bool ties)
    {
        int layers = (int)Math.Round(4 * Math.Pow(width / 128.0, 0.6));
        return new(width, layers, RoundWidth(8.0 * width / 3, Step), ties);
    }

    private static int RoundWidth(double width, int step) => step * (int)Math.Round(width / step);

    private int CountHeads(int group, int widestHead) => group * (((Width - 1) / (group * widestHead)) + 1);

    private double CountEmbeddings(int vocabulary) => (TiesEmbeddings ? 1.0 : 2.0) * vocabulary * Width;

    private double CountBlock() => Width * ((4.0 * Width) + (3.0 * InnerWidth) + 2);

    private double CountParameters(int vocabulary) => CountEmbeddings(vocabulary) + (Layers * CountBlock()) + Width;
}
