using System.Globalization;
using Skein.Federated.Privacy;

namespace Skein.Federated;

/// <summary>The record of a round.</summary>
/// <param name="Round">Its number, from 1.</param>
/// <param name="Selected">The number of its <see cref="Members"/>.</param>
/// <param name="Arrived">How many have sent an update that counts.</param>
/// <param name="IsApplied">False when these were too few for the strategy, so that the model is as it was.</param>
/// <param name="Loss">The mean loss of the clients' steps, each client weighted by its samples; null when nobody has trained.</param>
/// <param name="Samples">The samples that clients have trained on, counted again in each epoch.</param>
/// <param name="Steps">The steps of all clients together.</param>
/// <param name="BytesDown">What the server has sent to the clients: 4 bytes a value, or fewer where it is compressed.</param>
/// <param name="BytesUp">What the clients have sent back.</param>
/// <param name="Seconds">When the round has ended, in virtual time: that of clients as fast as their <see cref="ClientProfile"/>
/// says.</param>
public sealed record FederatedRound(
    int Round, int Selected, int Arrived, bool IsApplied, double? Loss, long Samples, long Steps, long BytesDown, long BytesUp,
    double Seconds)
{
    /// <summary>The clients that were asked, in ascending order; where nobody waits, those whose work has ended in this round.</summary>
    public IReadOnlyList<int> Members { get; init; } = [];

    /// <summary>Those of them that have sent no update.</summary>
    public IReadOnlyList<int> Dropped { get; init; } = [];

    /// <summary>The fewest updates that it would have been applied with.</summary>
    public int Minimum { get; init; }

    /// <summary>
    /// The number of updates that came after their round: over devices those since the round before, in a simulation those of this one.
    /// </summary>
    public int Late { get; init; }

    /// <summary>
    /// The client whose update was the largest for the steps that it has made, and how many times as large as the median; null where
    /// updates
    /// are hidden, or fewer than four.
    /// </summary>
    public (int Client, double TimesMedian)? LargestUpdate { get; init; }

    /// <summary>The protection of the round, and its cost; null without differential privacy.</summary>
    public RoundPrivacy? Privacy { get; init; }

    /// <summary>Returns what a <see cref="RoundLedger"/> keeps of the round.</summary>
    /// <param name="model">The <see cref="Training.ParameterChecksum"/> of the global model after it.</param>
    /// <param name="isSecure">Whether updates went through secure aggregation.</param>
    public LedgerEntry ForLedger(string model, bool isSecure) =>
        new(Round, [.. Members.Select(Name)], Arrived, [.. Dropped.Select(Name)], IsApplied, isSecure, Privacy, model);

    /// <summary>Returns the <see cref="LargestUpdate"/> of these, whose sizes are their norms over their steps.</summary>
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
