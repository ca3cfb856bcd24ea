using System.Text.Json.Serialization;
using Skein.Federated.Privacy;
using Skein.Training.Checkpointing;

namespace Skein.Federated.Ledger;

/// <summary>One round's entry in a <see cref="RoundLedger"/>.</summary>
/// <param name="Round">The round number, from 1.</param>
/// <param name="Members">The names of the selected clients.</param>
/// <param name="Arrived">The number of them whose update was accepted.</param>
/// <param name="Dropped">The names of the others.</param>
/// <param name="IsApplied">False if too few updates arrived, so that the model did not change.</param>
/// <param name="IsSecure">Whether the round used secure aggregation.</param>
/// <param name="Privacy">The round's privacy parameters and the cumulative ε; null without differential privacy.</param>
/// <param name="Model">The SHA-256 of the parameters after the round, as <see cref="ParameterChecksum"/> computes it.</param>
internal sealed record LedgerEntry(
    int Round, IReadOnlyList<string> Members, int Arrived, IReadOnlyList<string> Dropped, bool IsApplied, bool IsSecure,
    RoundPrivacy? Privacy, string Model)
{
    /// <summary>
    /// The too-low ε that the ledger file records, if it was computed with half the true sensitivity for
    /// <see cref="PrivacyScope.Updates"/>; null if the entry is unaffected. <see cref="Privacy"/> holds the corrected ε.
    /// </summary>
    [JsonIgnore]
    public double? UnderstatedEpsilon { get; init; }

    /// <summary>Marks the line in the file if it holds something that its own ε does not cover.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? Notice => Privacy is { Scope: PrivacyScope.Clients }
        ? "members, arrived and dropped are outside the privacy guarantee: do not publish this file"
        : null;
}
