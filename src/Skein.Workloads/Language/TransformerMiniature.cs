using Skein.Training;
using Skein.Training.Planning;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>
/// A small stand-in for a transformer, with which a laptop times a model of any size. It has two blocks with random weights, just wide
/// enough for efficient matrix products. Its layers' times are then multiplied by the ratios of the operations.
/// </summary>
/// <param name="shape">The model's dimensions, with any classifier's head.</param>
/// <param name="excerpt">The same with two blocks.</param>
/// <param name="isUntrained">Whether the model starts from random weights.</param>
/// <param name="createTensorPlan">Returns its rules for tensor parallelism.</param>
internal sealed class TransformerMiniature(
    GptConfiguration shape, GptConfiguration excerpt, bool isUntrained, Func<TensorParallelPlan> createTensorPlan)
{
    private const int MaxWidth = 512, MaxInnerWidth = 2048, MaxVocabulary = 2048, MaxTokens = 768, WidthStep = 32;

    // The activations of a timed pass then take about 400 MB.
    private const int MaxStateValues = 1 << 21;

    private GptConfiguration Small => Narrow(excerpt) with
    {
        Vocabulary = Math.Min(shape.Vocabulary, MaxVocabulary),
        IsPretrained = false,
    };

    /// <summary>Creates the stand-in, which uses the same library for matrix products as the model would.</summary>
    public nn.Module<Tensor, Tensor> Create() => isUntrained ? LanguageModel.Build(Small) : new Gpt(Small);

    /// <summary>Creates the whole model with placeholders instead of its matrices.</summary>
    public nn.Module<Tensor, Tensor> CreateOutline() => new Gpt(shape with { IsPretrained = true });

    /// <summary>Returns the most samples of so many tokens that one timed pass should have.</summary>
    public int CountMaxSamples(int tokens) => MaxStateValues / (Small.Width * Math.Min(tokens, MaxTokens));

    /// <summary>Fits some of the model's samples to the stand-in's length and vocabulary. The caller disposes the result.</summary>
    public InMemoryDataset Shrink(InMemoryDataset samples)
    {
        using var scope = NewDisposeScope();
        return new(ShrinkTokens(samples.Features), shape.Encoder is null ? ShrinkTokens(samples.Labels) : samples.Labels.clone());

        // Unlike remainder, fmod keeps the -100 of an ignored label.
        Tensor ShrinkTokens(Tensor ids) => ids.narrow(-1, 0, Math.Min(ids.shape[^1], MaxTokens)).fmod(MaxVocabulary);
    }

    /// <summary>Turns the stand-in's times and traffic into those of the model, on samples of so many tokens.</summary>
    public ModelProfile Enlarge(ModelProfile measured, int tokens)
    {
        (ParameterProfile[][] parameters, IReadOnlyList<TensorLimit>? limits) = DescribeExcerpt();
        int timedTokens = Math.Min(tokens, MaxTokens);
        double length = (double)tokens / timedTokens;
        double states = length * shape.Width / Small.Width;
        double block = length * CountBlockFlops(excerpt, tokens) / CountBlockFlops(Small, timedTokens);
        double logits = shape.Encoder is null ? length * shape.Vocabulary / Small.Vocabulary : 1;
        double[] work = [states, .. Enumerable.Repeat(block, excerpt.Layers), logits * shape.Width / Small.Width];
        ModelProfile enlarged = measured with
        {
            Layers = [.. measured.Layers.Select((layer, index) => Enlarge(layer, parameters[index], work[index], states))],
            Loss = Enlarge(measured.Loss, [], logits, states: 1),
            TensorLimits = limits,
        };
        return enlarged.AddBlocks(shape.Layers - excerpt.Layers);
    }

    /// <summary>Returns the model's times and traffic on a GPU, on samples of so many tokens. It measures nothing.</summary>
    public ModelProfile ModelOnGpu(double tokens, MemoryUse use)
    {
        (ParameterProfile[][] parameters, IReadOnlyList<TensorLimit>? limits) = DescribeExcerpt();
        ModelProfile profile = new GpuRoofline(shape, tokens, use).CreateProfile(parameters) with { TensorLimits = limits };
        return profile.AddBlocks(shape.Layers - excerpt.Layers);
    }

    private (ParameterProfile[][] Parameters, IReadOnlyList<TensorLimit>? Limits) DescribeExcerpt()
    {
        // The matrices of a pretrained model are placeholders until they are loaded.
        using var outline = new Gpt(excerpt with { IsPretrained = true });
        using var probe = new TensorProbe(outline, [], createTensorPlan());
        return (LayerParameters.List(outline, outline.Layers, probe), probe.Limits());
    }

    private static LayerProfile Enlarge(LayerProfile layer, ParameterProfile[] parameters, double work, double states)
    {
        // The fixed time of a pass goes into reading the weights and writing their gradients.
        double weights = parameters is [] ? 1 : CountElements(parameters) / CountElements(layer.Parameters);
        return layer with
        {
            Parameters = parameters,
            Forward = new(weights * layer.Forward.Fixed, work * layer.Forward.PerSample),
            Backward = new(weights * layer.Backward.Fixed, work * layer.Backward.PerSample),
            BalanceCost = work * layer.BalanceCost,
            OutputBytes = states * layer.OutputBytes,
            // Tensor-parallel ranks repeat only the norms and sums, which grow like the states.
            DividedTime = 1 - ((1 - layer.DividedTime) * Math.Min(1, states / work)),
            Collectives = [.. layer.Collectives.Select(one => one with { BytesPerSample = states * one.BytesPerSample })],
        };
    }

    private static double CountElements(IEnumerable<ParameterProfile> parameters) => parameters.Sum(static one => one.Elements);

    private static double CountBlockFlops(GptConfiguration of, int tokens) => (of with { Context = tokens, Vocabulary = 0 }).FlopsPerToken;

    private static GptConfiguration Narrow(GptConfiguration wide)
    {
        if (wide.Width <= MaxWidth) return wide with { InnerWidth = Math.Min(wide.InnerWidth, MaxInnerWidth) };
        int heads = Math.Clamp(MaxWidth / wide.HeadWidth, 1, wide.Heads);
        int inner = WidthStep * (int)Math.Ceiling((double)wide.InnerWidth * MaxWidth / wide.Width / WidthStep);
        return wide with
        {
            Width = MaxWidth,
            HeadWidth = wide.HeadWidth,
            Heads = heads,
            KeyValueHeads = heads,
            InnerWidth = Math.Min(inner, MaxInnerWidth),
        };
    }
}
