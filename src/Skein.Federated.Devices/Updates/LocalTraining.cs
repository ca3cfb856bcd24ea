namespace Skein.Federated;

/// <summary>The settings of a client's local training in one round.</summary>
/// <param name="Epochs">The number of local epochs, 1 or more.</param>
/// <param name="BatchSize">The batch size, 1 or more. A client with fewer samples uses all of them.</param>
/// <param name="LearningRate">The learning rate, above 0.</param>
public sealed record LocalTraining(int Epochs, int BatchSize, double LearningRate)
{
    /// <summary>The name of plain SGD, the default <see cref="Optimizer"/>.</summary>
    public const string Sgd = "sgd";

    /// <summary>A further <see cref="Optimizer"/>, which only Skein's own LibTorch clients have.</summary>
    internal const string Muon = "muon";

    /// <summary>The values of <see cref="Optimizer"/>: <c>sgd</c>, <c>momentum</c> (0.9), <c>adam</c> and <c>adamw</c>.</summary>
    public static IReadOnlyList<string> Optimizers { get; } = [Sgd, "momentum", "adam", "adamw"];

    /// <summary>The maximum number of local steps, 1 or more. Default: no limit.</summary>
    public int MaxSteps { get; init; } = int.MaxValue;

    /// <summary>
    /// The weight decay of <see cref="Optimizer"/>, 0 or more: decoupled for <c>adamw</c>, and an L2 penalty for the others, as in PyTorch.
    /// Default null: 0.01 for <c>adamw</c>, otherwise 0.
    /// </summary>
    /// <exception cref="ArgumentException">It is negative or not finite.</exception>
    public double? WeightDecay
    {
        get;
        init => field = value is null or (>= 0 and < double.PositiveInfinity)
            ? value
            : throw new ArgumentException($"the weight decay is {value}: it must be at least 0", nameof(value));
    }

    /// <summary>The norm to which each step's gradient is clipped, after the strategy's correction: above 0. Default null: none.</summary>
    /// <exception cref="ArgumentException">It is not above 0.</exception>
    public double? MaxGradientNorm
    {
        get;
        init => field = value is null or > 0
            ? value
            : throw new ArgumentException($"the maximum gradient norm is {value}: it must be above 0", nameof(value));
    }

    /// <summary>
    /// The clients' optimizer, one of <see cref="Optimizers"/>. Each round starts with a fresh optimizer state. For any other optimizer,
    /// set <c>CreateOptimizer</c> on the simulation or the client. Default: <c>sgd</c>.
    /// </summary>
    /// <exception cref="ArgumentException">The name is unknown.</exception>
    public string Optimizer
    {
        get;
        init => field = value == Muon || Optimizers.Contains(value)
            ? value
            : throw new ArgumentException($"unknown optimizer '{value}'; choose one of: {string.Join(", ", Optimizers)}", nameof(value));
    } = Sgd;
}
