using Skein.Training.Strategies.GlobalBatch;

namespace Skein.Training;

/// <content>The support for local SGD and similar strategies, in which a rank steps without seeing the global batch.</content>
public abstract partial class Strategy
{
    /// <summary>Whether each of several ranks now updates its parameters with the gradient of its local batch alone.</summary>
    internal bool UpdatesLocally => HasLocalParameters && WorldSize > 1;

    /// <summary>Estimates the global batch's weight and gradient norm while <see cref="UpdatesLocally"/>.</summary>
    internal GlobalBatchEstimate GlobalBatch { get; } = new();
}
