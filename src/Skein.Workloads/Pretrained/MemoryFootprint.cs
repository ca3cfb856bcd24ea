using System.IO.Enumeration;
using Skein.Training;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.CrossEntropy;
using Skein.Training.Kernels.Products;
using Skein.Training.Planning;
using Skein.Training.Strategies.Pipeline;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained;

/// <summary>Estimates the peak memory of fine-tuning from a model's configuration, without LibTorch.</summary>
/// <param name="model">The model.</param>
/// <param name="tokens">The length of the longest sequence.</param>
internal sealed class MemoryFootprint(PretrainedModel model, int tokens) : ITransformerFootprint
{
    // .NET with LibTorch, and the logits of one chunk of the loss in their three forms.
    private const double Runtime = 310e6, LossChunk = 400e6;

    // The tokenizer's tables.
    private const double BytesPerToken = 800;

    // A layer's backward pass holds temporaries and gradients beside its activations: this share of them in float32.
    private const double Temporaries = 0.6;

    private readonly GptConfiguration shape = model.Config.Shape;

    private readonly MappedModule[][] layers =
        [.. model.Modules(model.Config.Shape).GroupBy(static module => module.Own.Split('.')[1], static (_, all) => all.ToArray())];

    public int Tokens => tokens;

    /// <summary>The tokens of a usual prompt. A context that is no longer leaves nothing to learn.</summary>
    public int PromptTokens { get; init; }

    public LayerWeights[] WeighLayers(MemoryUse use) => Array.ConvertAll(layers, modules => Weigh(modules, use));

    public int? FindContext(Func<int, bool> fits)
    {
        const int Step = FineTuning.PreparedSequences.ContextStep;
        int min = (PromptTokens / Step) + 2;
        int max = (tokens - 1) / Step;
        if (min > max || !fits(min * Step)) return null;
        while (min < max)
        {
            int middle = (min + max + 1) / 2;
            if (fits(middle * Step)) min = middle;
            else max = middle - 1;
        }

        return min * Step;
    }

    /// <summary>Returns the largest worker's peak in bytes, the final save included.</summary>
    public double Estimate(MemoryUse use)
    {
        LayerWeights[] weights = WeighLayers(use);
        int[] stages = CutIntoStages(weights, use);
        // A tied head is a copy only on a stage of its own.
        if (shape.TiesEmbeddings && stages.Length == 1)
        {
            weights[^1] = Weigh(Array.FindAll(layers[^1], static module => module.Stored != MappedModule.LanguageHead), use);
        }

        // Saving widens one tensor at a time on the host.
        double saving = use.IsOnGpu ? 0 : sizeof(float) * (double)layers.Max(static modules => modules.Max(static one => one.Elements));
        double peak = 0;
        for (int stage = 0, first = 0; stage < stages.Length; first += stages[stage++])
        {
            bool isLast = stage == stages.Length - 1;
            int blocks = stages[stage] - (stage == 0 ? 1 : 0) - (isLast ? 1 : 0);
            double inFlight = CountInFlight(use, stages.Length, stage);
            int end = first + stages[stage];
            double working = EstimateActivations(use, blocks, inFlight, isLast) + EstimateWidening(layers[Math.Max(1, first)..end], use);
            peak = Math.Max(peak, new WeightMemory(weights[first..end], use).EstimatePeak(Math.Max(saving, working)));
        }

        return peak + (use.IsOnGpu ? 0 : Runtime + (BytesPerToken * shape.Vocabulary));
    }

    private static double EstimateLossChunk(double logitBytes, MemoryUse use)
    {
        if (!use.IsOnGpu) return Math.Min(3 * logitBytes, LossChunk);
        // The fused loss overwrites the logits with their gradient. It lacks float16, which keeps float32 probabilities beside both.
        double copies = use switch
        {
            { AutocastType: ScalarType.Float16 } => 2,
            { IsMixed: true } or { IsBFloat16: true } => 0.5,
            _ => 1,
        };
        double chunk = Math.Min(copies * logitBytes, CrossEntropyOperator.CountChunkBytes(use.GpuCapacity));
        // TorchSharp briefly holds a tensor like the output of MixedLinear.
        return use.AutocastType == ScalarType.BFloat16 ? 2 * chunk : chunk;
    }

    private static double CountInFlight(MemoryUse use, int stages, int stage) => use.Schedule is { } schedule
        ? ActivationMemory.MaxInFlight(schedule, stages, stage, use.MicroBatches).Average()
        : 1;

    // As a pipeline does by default: by the multiplications, of which the embeddings have none.
    private static int[] CutIntoStages(LayerWeights[] layers, MemoryUse use)
    {
        int stages = Math.Min(use.Mesh[MeshShape.Pipeline], layers.Length);
        double[] costs = [1, .. layers.Skip(1).Select(static layer => layer.Elements)];
        bool[] trained = Array.ConvertAll(layers, static layer => layer.Trained + layer.Adapters > 0);
        return LayerPartition.Balance(costs, stages, new long[layers.Length], isTrained: trained.Count(true) >= stages ? trained : null);
    }

    private static bool Matches(MappedModule module, string pattern) => FileSystemName.MatchesSimpleExpression($"*{pattern}", module.Own);

    private static bool IsTrained(MappedModule module, LoraOptions? lora) =>
        lora is null || lora.Trainable.Any(pattern => Matches(module, pattern));

    private static bool IsAdapted(MappedModule module, LoraOptions? lora) => lora is not null && module.Shape.Length == 2
        && (lora.Targets.Count == 0 || lora.Targets.Any(pattern => Matches(module, pattern)));

    private LayerWeights Weigh(MappedModule[] modules, MemoryUse use)
    {
        double ranks = use.Mesh[MeshShape.Tensor];
        MappedModule[] frozen = Array.FindAll(modules, module => !IsTrained(module, use.Lora));
        MappedModule[] trained = Array.FindAll(modules, module => IsTrained(module, use.Lora));
        return new(
            Elements: modules.Sum(module => module.Elements / ranks),
            FrozenBytes: frozen.Sum(module => (double)module.Elements * BytesOfFrozen(module, use)),
            Trained: trained.Sum(module => module.Elements / ranks),
            Adapters: modules.Where(module => IsAdapted(module, use.Lora)).Sum(module => (double)use.Lora!.Rank * module.Shape.Sum()),
            Hidden: trained.Where(static module => module.IsHiddenMatrix).Sum(module => module.Elements / ranks),
            Recast: frozen.Where(module => module.IsHiddenMatrix && FindFrozenType(module, use) != use.AutocastType)
                .Sum(static module => module.Elements));
    }

    private ScalarType FindFrozenType(MappedModule module, MemoryUse use)
    {
        if (module.IsHiddenMatrix && use is { RoundsBase: true, AutocastType: { } products }) return products;
        return shape.Encoder is null ? model.Weights.DtypeOf(module) : ScalarType.Float32;
    }

    private int BytesOfFrozen(MappedModule module, MemoryUse use) =>
        use.IsBFloat16 || FindFrozenType(module, use) != ScalarType.Float32 ? sizeof(ushort) : sizeof(float);

    // Half-precision weights meet float32 activations one block at a time.
    private double EstimateWidening(MappedModule[][] layers, MemoryUse use)
    {
        if (use.IsBFloat16 || use.IsMixed) return 0;
        long largest = layers.SelectMany(static modules => modules)
            .Where(module => !IsTrained(module, use.Lora) && BytesOfFrozen(module, use) < sizeof(float))
            .Select(static module => module.Elements).DefaultIfEmpty().Max();
        return sizeof(float) * Math.Min(largest, HalfLinear.BlockElements);
    }

    // The size of a block's activations for one token, in float32 values.
    private double CountStoredFloats(MemoryUse use, int length)
    {
        int ranks = use.Mesh[MeshShape.Tensor];
        double queries = shape.Heads * shape.HeadWidth;
        bool isBFloat16OnGpu = use.IsOnGpu && (use.IsBFloat16 || use.AutocastType == ScalarType.BFloat16);
        if (isBFloat16OnGpu && shape is { IsGated: true, Normalization: Normalization.RootMeanSquare, AttentionDropout: 0 })
        {
            // The fused kernels keep only their inputs, and all of those but the residual stream have 16 bits.
            double projected = (queries + (shape.KeyValueHeads * shape.HeadWidth)) * (shape.NormalizesQueries ? 1.5 : 1);
            int widths = use.IsBFloat16 ? 2 : 3;
            if (shape.NormalizesOutputs) widths++;
            return (widths * shape.Width) + ((projected + (1.5 * shape.InnerWidth)) / ranks);
        }

        double scores = (shape.AttentionDropout > 0 ? 3.0 : CausalAttention.IsShort(length) ? 1 : 0) * shape.Heads * length;
        double block = (4.0 * shape.Width) + (((5 * queries) + ((shape.IsGated ? 4.0 : 2.0) * shape.InnerWidth) + scores) / ranks);
        // On a CPU, bfloat16 saves little here, since norms, adapters and attention keep float32 copies.
        return use.IsOnGpu && (use.IsBFloat16 || use.IsMixed) ? (block / 2) + (2 * shape.Width) : block;
    }

    private double EstimateActivations(MemoryUse use, int blocks, double inFlight, bool hasHead)
    {
        int ranks = use.Mesh[MeshShape.Tensor];
        int length = use.Context ?? tokens;
        double positions = (double)use.MicroBatch * length;
        double block = CountStoredFloats(use, length);
        double narrowing = use.IsBFloat16 ? 0.5 : 1;
        double bytes = sizeof(float) * positions;
        double stored = bytes * blocks * inFlight * (use.RecomputesActivations ? narrowing * shape.Width : block);
        double working = bytes * block * ((use.RecomputesActivations ? 1 : 0) + (narrowing * Temporaries));
        double logits = shape.Encoder is null && hasHead ? bytes * shape.Vocabulary / ranks : 0;
        // These replace the output projection, which then cannot compute the loss in chunks.
        bool holdsLogits = ranks > 1 || use is { Schedule.SplitsBackward: true, Lora: null };
        if (!holdsLogits) return stored + Math.Max(working, EstimateLossChunk(logits, use));
        return stored + ((inFlight - 1) * logits) + Math.Max(working, 3 * logits);
    }
}
