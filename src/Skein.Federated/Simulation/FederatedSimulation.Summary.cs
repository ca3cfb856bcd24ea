using Skein.Federated.Privacy;
using Skein.Federated.Simulation;

namespace Skein.Federated;

/// <content>The statistics that a simulated round reports: its clients, its loss and its bytes.</content>
public sealed partial class FederatedSimulation
{
    /// <summary>Returns the statistics that are known before training, including whether the round has enough updates.</summary>
    private FederatedRound SummarizeSelection(int round, RoundSelection selection, long modelBytes)
    {
        int arrived = selection.Arrivals.Count;
        int minimum = HidesUpdates
            ? ProtectedSum.MinimumUpdates(Privacy as ClientPrivacy, SecureAggregation, selection.Selected.Count)
            : Strategy.MinimumUpdates;
        int[] members = [.. selection.Arrivals.Select(static arrival => arrival.Client).Concat(selection.Dropped).Order()];

        // Besides the model, a strategy may send uncompressed vectors, such as SCAFFOLD's control variate.
        long bytesPerClient = modelBytes + ((Strategy.VectorsSent - 1) * SharedBytes);
        return new FederatedRound(
            round, members.Length, arrived, IsApplied: arrived >= minimum, Loss: null, Samples: 0, Steps: 0,
            BytesDown: selection.Selected.Count * bytesPerClient, BytesUp: arrived * SharedBytes, selection.Seconds)
        {
            Members = members,
            Minimum = minimum,
            Late = selection.Late,
            Dropped = selection.Dropped,
            Privacy = Privacy?.Round,
        };
    }

    /// <summary>
    /// Adds the results of the clients' training to a round's statistics. With differential privacy or secure aggregation, the updates go
    /// into <paramref name="protectedSum"/>, which counts their bytes and hides their norms; otherwise it is null.
    /// </summary>
    private static FederatedRound SummarizeTraining(FederatedRound summary, ClientReport[] reports, ProtectedSum? protectedSum)
    {
        long samples = reports.Sum(static report => report.Samples);
        IEnumerable<(int, double)> updateNorms = reports.Select(static report => (report.Client, report.NormPerStep));
        return summary with
        {
            Loss = samples == 0 ? null : reports.Sum(static report => report.LossSum) / samples,
            Samples = samples,
            Steps = reports.Sum(static report => (long)report.Steps),
            BytesDown = summary.BytesDown + (protectedSum?.BytesDown ?? 0),
            BytesUp = protectedSum?.BytesUp ?? reports.Sum(static report => report.BytesUp),
            LargestUpdate = protectedSum is null ? FederatedRound.LargestOf(updateNorms) : null,
        };
    }

    /// <summary>One client's part of a round's statistics, which its worker thread fills in.</summary>
    private sealed record ClientReport(int Client)
    {
        /// <summary>The loss, summed over the <see cref="Samples"/> that the client trained on.</summary>
        public double LossSum { get; set; }

        public long Samples { get; set; }

        public int Steps { get; set; }

        public long BytesUp { get; set; }

        /// <summary>The norm of the client's update, divided by its number of local steps.</summary>
        public double NormPerStep { get; set; }
    }
}
