namespace Skein.Federated;

/// <summary>The settings of a client's local SGD in one round.</summary>
/// <param name="Epochs">The number of local epochs, 1 or more.</param>
/// <param name="BatchSize">The batch size, 1 or more. A client with fewer samples uses all of them.</param>
/// <param name="LearningRate">The learning rate, above 0.</param>
public sealed record LocalTraining(int Epochs, int BatchSize, double LearningRate)
{
    /// <summary>The maximum number of local steps, 1 or more. Default: no limit.</summary>
    public int MaxSteps { get; init; } = int.MaxValue;
}
