using Skein.Training;

namespace Skein.Federated.Server;

/// <summary>The record of a round over devices.</summary>
/// <param name="Round">What it has in common with one that is simulated.</param>
/// <param name="Evaluation">The model after it, on the test data; null where there are none.</param>
public sealed record RoundRecord(FederatedRound Round, EvaluationReport? Evaluation)
{
    /// <summary>The <see cref="ParameterChecksum"/> of the model after it.</summary>
    public string Model { get; init; } = "";

    /// <summary>
    /// The quality, for its clients, of the model that the round began with, on their own test data; null where none has said so.
    /// </summary>
    public ClientEvaluation? ClientsBefore { get; init; }

    /// <summary>The number of clients that were asked, and have not sent an update in time, or none that could be used.</summary>
    public int Dropped => Round.Selected - Round.Arrived;
}
