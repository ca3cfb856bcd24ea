using Skein.Collectives;
using Skein.Training.Compression.AllReduce;

namespace Skein.Training.Compression;

/// <summary>A vector that ranks average with compression.</summary>
/// <param name="Group">The ranks.</param>
/// <param name="Spec">The method; not auto.</param>
/// <param name="Options">The seed and the warm-up.</param>
/// <param name="Places">The parameters' positions in the vector.</param>
/// <param name="Length">The number of values, all of which belong to a parameter.</param>
/// <param name="Index">Distinguishes this rank's vectors, so that each makes its own random choices.</param>
internal sealed record CompressedVector(
    ProcessGroup Group, CompressionSpec Spec, CompressionOptions Options, IReadOnlyList<ParameterPlace> Places, int Length, int Index)
{
    private long SharedSeed => unchecked((Options.Seed * 1_000_003) + Index);

    /// <summary>Creates the all-reduce that suits the method's payloads.</summary>
    public CompressedAllReduce CreateAllReduce() => (Spec.IsCustom ? null : Spec.Name) switch
    {
        "none" => new PlainAllReduce(Group),
        "fp16" => new Float16AllReduce(Group, SharedCodec(), Length),
        "bf16" => new ReducedAllReduce<BFloat16>(Group, SharedCodec(), head: 0, Length),
        "topk" => new GatheredAllReduce(Group, OwnCodec(), Length),
        "randomk" => new ReducedAllReduce<float>(Group, SharedCodec(), PayloadLayout.RandomKHead, Length),
        "powersgd" => new PowerSgdAllReduce(Group, Places, (int)Spec.Parameter, SharedSeed),
        "auto" => throw new NotSupportedException(
            $"compression {Spec} cannot run directly: it must first be resolved to a concrete method"),
        _ => new TwoPassAllReduce(Group, OwnCodec(), Length, Spec.HasErrorFeedback),
    };

    /// <summary>Returns a codec that makes the same random choices on every rank.</summary>
    private Codec SharedCodec() => Spec.CreateCodec(SharedSeed, Options.WarmupSteps);

    /// <summary>Returns a codec that makes different random choices on each rank.</summary>
    private Codec OwnCodec() => Spec.CreateCodec(unchecked((SharedSeed * 1_000_003) + Group.Rank + 1), Options.WarmupSteps);
}
