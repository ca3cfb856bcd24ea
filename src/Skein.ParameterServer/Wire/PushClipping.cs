namespace Skein.ParameterServer.Wire;

/// <summary>The start of a push with <see cref="MessageFlags.Clipped"/>: the limits for the mean gradient of its step.</summary>
/// <param name="MaxNorm">The largest norm over all shards; infinity for no limit.</param>
/// <param name="MaxValue">The largest absolute value of an element; infinity for no limit.</param>
/// <param name="SquaredNorm">The squared norm of this push over all shards; 0 where the shard needs no estimate.</param>
/// <param name="ShardSquaredNorm">The receiving shard's part of <paramref name="SquaredNorm"/>.</param>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal readonly record struct PushClipping(double MaxNorm, double MaxValue, double SquaredNorm = 0, double ShardSquaredNorm = 0)
{
    public static PushClipping None { get; } = new(double.PositiveInfinity, double.PositiveInfinity);

    public bool LimitsNorm => double.IsFinite(MaxNorm);

    /// <summary>Returns the factor that <c>clip_grad_norm_</c> applies to a gradient with this squared norm.</summary>
    public float ComputeScale(double squaredNorm) => (float)Math.Min(1, MaxNorm / (Math.Sqrt(squaredNorm) + 1e-6));

    public byte[] ToBytes() => MemoryMarshal.AsBytes(new ReadOnlySpan<PushClipping>(in this)).ToArray();
}
