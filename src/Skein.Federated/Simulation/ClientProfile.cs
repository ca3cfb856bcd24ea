namespace Skein.Federated.Simulation;

/// <summary>
/// The behaviour of a simulated client. By default it is always available and completes all of its local training.
/// </summary>
internal sealed record ClientProfile
{
    /// <summary>
    /// The client's relative probability of being selected, above 0 and at most 1. Its update is weighted inversely, so that the mean over
    /// many rounds is unbiased. Default 1.
    /// </summary>
    public double Weight { get; init => field = CheckFraction(value); } = 1;

    /// <summary>The probability that the client is available when a round starts, above 0 and at most 1. Default 1.</summary>
    public double Availability { get; init => field = CheckFraction(value); } = 1;

    /// <summary>
    /// The fraction of its local training steps that the client completes, above 0 and at most 1. It always takes at least one step.
    /// Default 1.
    /// </summary>
    public double Work { get; init => field = CheckFraction(value); } = 1;

    /// <summary>The client's training speed in samples per second of virtual time, greater than 0. Default 1000.</summary>
    public double Speed
    {
        get;
        init => field = value > 0 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"a client's speed is {value} samples/s: it must be above 0");
    } = 1000;

    private static double CheckFraction(double value) => value is > 0 and <= 1
        ? value
        : throw new ArgumentOutOfRangeException(nameof(value), $"a client's weight, availability or work is {value}: it must be in (0, 1]");
}
