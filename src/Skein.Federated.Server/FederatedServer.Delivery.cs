using System.Diagnostics;
using Microsoft.Extensions.Logging;
using Skein.Federated.Server.FrontEnd;

namespace Skein.Federated.Server;

// The wait after the last round, in which devices fetch the final model and report on it.
public sealed partial class FederatedServer
{
    // Whether this start has left a private training no more rounds. A site that could not afford them still lacks the model.
    private bool isCutShort;

    /// <summary>
    /// Called by <see cref="RoundsAsync"/> before it waits for late devices. <see cref="Model"/> is final, and
    /// <see cref="ClientEvaluations"/> has the reports of the prompt ones.
    /// </summary>
    internal Func<Task>? OnDeliveryDelayed { get; set; }

    /// <summary>Waits for late devices, and for those <paramref name="members"/> of earlier rounds whose session is still open.</summary>
    private async Task DeliverFinalModelAsync(int[] members, CancellationToken cancellationToken)
    {
        DeviceRecord?[] devices = await AskAsync(() => host.Grains.DescribeAsync(members), cancellationToken).ConfigureAwait(false);
        FinalDelivery delivery = host.Delivery;
        delivery.Begin([.. members.Where((_, index) => devices[index] is { Session: not null, IsRevoked: false })]);
        if (isCutShort || (WasFinished && options is { HasSchema: true, PublishEvery: null } or { HasPrograms: true }))
        {
            List<DeviceStatus> enrolled = await AskAsync(host.Grains.ListAsync, cancellationToken).ConfigureAwait(false);
            delivery.Invite(enrolled.Where(static site => !site.IsRevoked).Select(static site => site.Client));
        }

        bool isReported = false;
        for (var clock = Stopwatch.StartNew(); !delivery.IsOver() && !host.Failure.IsCompleted;)
        {
            await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
            if (isReported || clock.Elapsed < FinalDelivery.Grace / 2 || delivery.Pending is []) continue;
            isReported = true;
            options.Logger.LogWarning("training is complete; waiting for {Clients} to fetch the final model", List(delivery.Pending));
            if (OnDeliveryDelayed is null) continue;
            await ReadEvaluationsAsync().ConfigureAwait(false);
            await OnDeliveryDelayed().ConfigureAwait(false);
        }

        if (delivery.Pending is not [_, ..] pending || options.PublishEvery is not null) return;
        options.Logger.LogWarning("{Clients} did not fetch the final model: restart this server to offer it again", List(pending));

        static string List(int[] clients) => clients.Length > 10 ? $"{clients.Length} clients" : $"client {string.Join(", ", clients)}";
    }

    private async Task ReadEvaluationsAsync()
    {
        ITrainingGrain grain = host.Grains.GetGrain<ITrainingGrain>(options.Run);
        try
        {
            ClientEvaluations = await UnlessFailedAsync(grain.EvaluationsAsync()).ConfigureAwait(false);
        }
        catch (Exception error) when (TrainingWatch.IsTakenOver(error))
        {
            // The devices' reports were lost with the silo that received them.
        }
    }
}
