namespace Skein.Training;

/// <content>The global batch as seen by a rank that steps independently.</content>
public abstract partial class Strategy
{
    /// <summary>Whether each of several ranks now updates its parameters with the gradient of its share alone.</summary>
    internal bool UpdatesLocally => HasLocalParameters && WorldSize > 1;

    /// <summary>Estimates the global batch's weight and gradient norm while <see cref="UpdatesLocally"/>.</summary>
    internal GlobalBatchEstimate GlobalBatch { get; } = new();
}
