using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Training;

namespace Skein.Cli.Federated;

/// <summary>Adds federated rounds to a run's TensorBoard events.</summary>
internal static class RoundEvents
{
    /// <summary>Adds a round, and its model's results on the test data if they are known.</summary>
    public static void Add(this RunEvents events, FederatedRound round, EvaluationReport? evaluation)
    {
        // Under differential privacy, only figures that epsilon covers.
        if (round.Privacy?.Scope != PrivacyScope.Clients)
        {
            events.AddIfKnown(round.Round, "clients/selected", round.Selected);
            events.AddIfKnown(round.Round, "clients/arrived", round.Arrived);
        }

        if (round.Privacy is null) events.AddIfKnown(round.Round, "loss", round.Loss);
        events.AddIfKnown(round.Round, "epsilon", round.Privacy?.Epsilon);
        if (evaluation is not null) events.Add(evaluation, round.Round);
    }
}
