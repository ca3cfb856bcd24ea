namespace Skein.Federated.Devices.Scoring;

/// <summary>The round with the lowest validation loss so far, in a simulation or on a coordinator. Immutable.</summary>
/// <remarks>
/// After each round, the sites that delivered an update compare the new model's validation loss with the best one's. With a robust strategy
/// such as <c>median</c>, they vote instead of adding their losses. The best round survives a restart of the coordinator.
/// <para>
/// Training stops once the loss has not improved for a third of the rounds plus three, or for 20 rounds if that is fewer. A run that
/// publishes models never stops early. The last round is saved, and <c>best_round</c> is null, if no site has reported a validation loss in
/// the last three rounds. Built-in workloads always save the last round.
/// </para>
/// <para>
/// The last round is also saved under differential privacy, and for personal models, anomaly detectors and object detectors.
/// </para>
/// </remarks>
/// <param name="Round">That round; 0 before the first.</param>
/// <param name="Stale">The number of later rounds that were no better.</param>
/// <param name="Excuses">The number of rounds that may still go unmeasured before the latest model replaces it.</param>
internal sealed record BestRound(int Round = 0, int Stale = 0, int Excuses = 0)
{
    // One failed sum must not discard the best model, but sites that have left must not freeze it.
    private const int MaxExcuses = 2;

    /// <summary>Returns the state after a round that has changed the model.</summary>
    /// <param name="round">The round.</param>
    /// <param name="isBetter">Whether its model has a lower loss than the best one; null if nobody has compared them.</param>
    public BestRound After(int round, bool? isBetter) => isBetter switch
    {
        true => new(round, 0, MaxExcuses),
        false => new(Round, Stale + 1, MaxExcuses),
        null => Excuses > 0 ? this with { Excuses = Excuses - 1 } : new(round),
    };

    /// <summary>Returns the round if a comparison has chosen it, and null if it is merely the last.</summary>
    public int? Chosen(int rounds) => Round > 0 && (Excuses > 0 || Round < rounds) ? Round : null;

    /// <summary>Returns whether a run of at most so many rounds stops now.</summary>
    public bool Stops(int rounds) => Stale >= Math.Min(20, 3 + (rounds / 3));
}
