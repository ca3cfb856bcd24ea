namespace Skein.Training;

/// <summary>The passes in which a <see cref="FusedOperator"/> replaces LibTorch's operators.</summary>
internal enum Fusion
{
    None,
    Float32,

    /// <summary>Also under autocast to bfloat16 on a CPU.</summary>
    MixedBFloat16,
}
