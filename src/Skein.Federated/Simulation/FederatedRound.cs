using System.Globalization;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;
using Skein.Training.Checkpointing;

namespace Skein.Federated;

/// <summary>The statistics of one federated round: participating clients, training loss, bytes transferred and time.</summary>
/// <param name="Round">The round number, from 1.</param>
/// <param name="Selected">The number of its <see cref="Members"/>.</param>
/// <param name="Arrived">The number of accepted updates.</param>
/// <param name="IsApplied">False if there were too few updates, so that the model did not change.</param>
/// <param name="Loss">The mean loss of the clients' steps, each client weighted by its samples; null if unknown or withheld.</param>
/// <param name="Samples">The samples that clients have trained on, counted again in each epoch.</param>
/// <param name="Steps">The steps of all clients together.</param>
/// <param name="BytesDown">The bytes sent to the clients: 4 per value, or fewer with compression.</param>
/// <param name="BytesUp">The bytes received from the clients.</param>
/// <param name="Seconds">The virtual time at the end of the round, from the speeds in each <see cref="ClientProfile"/>.</param>
/// <remarks>The counts and the loss are exact, so the ε in <see cref="Privacy"/> does not cover them.</remarks>
public sealed record FederatedRound(
    int Round, int Selected, int Arrived, bool IsApplied, double? Loss, long Samples, long Steps, long BytesDown, long BytesUp,
    double Seconds)
{
    /// <summary>The selected clients in ascending order; with asynchronous aggregation, those that finished in this round.</summary>
    public IReadOnlyList<int> Members { get; init; } = [];

    /// <summary>The clients that were selected for the round but sent no update.</summary>
    public IReadOnlyList<int> Dropped { get; init; } = [];

    /// <summary>The minimum number of updates needed to apply the round.</summary>
    public int Minimum { get; init; }

    /// <summary>
    /// The number of updates that arrived too late to be used. A coordinator counts those received since the previous round; a simulation
    /// counts this round's.
    /// </summary>
    public int Late { get; init; }

    /// <summary>
    /// The client whose update has the largest norm per local step, and the ratio of that norm to the median over clients. Null if the
    /// server cannot see individual updates or there are fewer than four.
    /// </summary>
    public (int Client, double TimesMedian)? LargestUpdate { get; init; }

    /// <summary>The round's privacy parameters and the cumulative ε; null without differential privacy.</summary>
    public RoundPrivacy? Privacy { get; init; }

    /// <summary>Returns the round's entry for a <see cref="RoundLedger"/>.</summary>
    /// <param name="model">The <see cref="ParameterChecksum"/> of the global model after the round.</param>
    /// <param name="isSecure">Whether updates went through secure aggregation.</param>
    internal LedgerEntry ForLedger(string model, bool isSecure) =>
        new(Round, [.. Members.Select(Name)], Arrived, [.. Dropped.Select(Name)], IsApplied, isSecure, Privacy, model);

    /// <summary>
    /// Computes <see cref="LargestUpdate"/> from the clients' update sizes, each an update's norm divided by its number of steps.
    /// </summary>
    public static (int Client, double TimesMedian)? LargestOf(IEnumerable<(int Client, double Size)> updates)
    {
        const int Fewest = 4;
        (int Client, double Size)[] sorted = [.. updates.OrderBy(static update => update.Size)];
        if (sorted.Length < Fewest) return null;
        double median = sorted[sorted.Length / 2].Size;
        return median > 0 ? (sorted[^1].Client, sorted[^1].Size / median) : null;
    }

    private static string Name(int client) => client.ToString(CultureInfo.InvariantCulture);
}
