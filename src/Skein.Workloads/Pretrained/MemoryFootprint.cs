using System.IO.Enumeration;
using Skein.Training;
using Skein.Workloads.Language;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Pretrained;

/// <summary>Estimates the peak memory of fine-tuning from a model's configuration, without LibTorch.</summary>
/// <param name="model">The model.</param>
/// <param name="tokens">The length of the longest sequence.</param>
internal sealed class MemoryFootprint(PretrainedModel model, int tokens)
{
    // .NET with LibTorch, and the logits of one chunk of the loss in their three forms.
    private const double Runtime = 400e6, LossChunk = 400e6;

    // A layer's backward pass holds temporaries and gradients beside its activations: this share of them in float32.
    private const double Temporaries = 0.6;

    private readonly GptConfiguration shape = model.Config.Shape;

    /// <summary>Returns the peak of one worker in bytes, the final save included.</summary>
    public double Estimate(MemoryUse use)
    {
        MappedModule[] modules =
            [.. model.Modules(shape).Where(module => module.Stored != MappedModule.LanguageHead || !shape.TiesEmbeddings)];
        int copies = use.Mesh[MeshShape.Data], parts = use.Mesh[MeshShape.Pipeline] * use.Mesh[MeshShape.Tensor];
        double whole = modules.Where(module => IsTrained(module, use.Lora)).Sum(static module => (double)module.Elements);
        double adapters = modules.Where(module => IsAdapted(module, use.Lora)).Sum(module => (double)use.Lora!.Rank * module.Shape.Sum());
        double weights = modules.Sum(module => (double)module.Elements * BytesOf(module, use)) + (sizeof(float) * adapters);
        // Replicas and micro-batches each keep one more copy of the gradients; half-precision weights need float32 master weights.
        double gradients = sizeof(float) * (whole + adapters) * (1 + (copies > 1 && use.Zero < 2 ? 1 : 0) + (use.MicroBatches > 1 ? 1 : 0));
        double optimizer = sizeof(float) * ((use.OptimizerStates * (whole + adapters)) + (use.IsBFloat16 ? whole : 0));
        double state = ((weights / Shards(3)) + (gradients / Shards(2)) + (optimizer / Shards(1))) / parts;
        // Saving widens one tensor at a time, and ZeRO stage 3 gathers it.
        double largest = sizeof(float) * (double)modules.Max(static module => module.Elements);
        return Runtime + state + Math.Max(largest, Activations(use) + (use.Zero == 3 ? largest : 0));

        int Shards(int stage) => use.Zero >= stage ? copies : 1;
    }

    private static bool Matches(MappedModule module, string pattern) => FileSystemName.MatchesSimpleExpression($"*{pattern}", module.Own);

    private static bool IsTrained(MappedModule module, LoraOptions? lora) =>
        lora is null || lora.Trainable.Any(pattern => Matches(module, pattern));

    private static bool IsAdapted(MappedModule module, LoraOptions? lora) => lora is not null && module.Shape.Length == 2
        && (lora.Targets.Count == 0 || lora.Targets.Any(pattern => Matches(module, pattern)));

    private int BytesOf(MappedModule module, MemoryUse use) =>
        use.IsBFloat16 || (shape.Encoder is null && !IsTrained(module, use.Lora) && model.Weights.DtypeOf(module) != ScalarType.Float32)
            ? sizeof(ushort)
            : sizeof(float);

    // Bfloat16 saves little here, since norms, adapters and attention keep float32 copies.
    private double Activations(MemoryUse use)
    {
        int stages = use.Mesh[MeshShape.Pipeline], ranks = use.Mesh[MeshShape.Tensor];
        double positions = Math.Ceiling((double)use.Samples / use.MicroBatches) * tokens;
        double scores = (shape.AttentionDropout > 0 ? 3.0 : CausalAttention.IsShort(tokens) ? 1 : 0) * shape.Heads * tokens;
        double divided = (5.0 * shape.Heads * shape.HeadWidth) + ((shape.IsGated ? 4.0 : 2.0) * shape.InnerWidth) + scores;
        double layer = (4.0 * shape.Width) + (divided / ranks);
        // A stage has as many micro-batches in flight as there are stages.
        double kept = (double)shape.Layers * Math.Min(stages, use.MicroBatches) / stages;
        double narrowing = use.IsBFloat16 ? 0.5 : 1, bytes = sizeof(float) * positions;
        double stored = bytes * kept * (use.RecomputesActivations ? narrowing * shape.Width : layer);
        double working = bytes * layer * ((use.RecomputesActivations ? 1 : 0) + (narrowing * Temporaries));
        double logits = shape.Encoder is null ? 3 * bytes * shape.Vocabulary / ranks : 0;
        return stored + Math.Max(working, ranks > 1 ? logits : Math.Min(logits, LossChunk));
    }
}
