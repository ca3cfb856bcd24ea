using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Publishing;

namespace Skein.Federated.Devices;

// Published models, and visits of one round.
internal sealed partial class DeviceClient
{
    /// <summary>Enrols if necessary, and gives the latest published model to the device's subscriber.</summary>
    /// <returns>Whether the training has ended.</returns>
    internal async Task<bool> FetchPublishedAsync(CancellationToken cancellationToken)
    {
        // A later training may publish a model of columns that the device has not accepted, and that its app cannot supply.
        if (Client is null || options.Schema is not null)
        {
            Schema.Check(FederationInfo.Of(await coordinator.DescribeAsync(null, [], cancellationToken).ConfigureAwait(false)));
            await coordinator.EnrolAsync(cancellationToken).ConfigureAwait(false);
        }

        return await options.Subscriber!.FetchAsync(coordinator, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Runs the device's part in a training within the limits of a visit, and then tells the coordinator not to wait.</summary>
    internal async Task VisitAsync(Visit visit, Func<Task> takePart)
    {
        coordinator.Visit = visit;
        try
        {
            await takePart().ConfigureAwait(false);
        }
        catch (VisitOverException)
        {
            // The next visit continues from here.
        }
        finally
        {
            coordinator.Visit = null;
            if (Client is not null && !visit.IsFinished) await coordinator.WithdrawAsync(new() { EndsVisit = true }).ConfigureAwait(false);
        }
    }

    /// <summary>Waits for a task, and adopts the models that are published meanwhile. Returns null at the end of a visit.</summary>
    private async Task<TaskReply?> AwaitTaskAsync(NextTaskRequest request, CancellationToken cancellationToken)
    {
        ModelSubscriber? subscriber = options.Subscriber;
        if (subscriber is not null && !request.HasPublished) request.Published = subscriber.Current?.Number ?? 0;
        while (true)
        {
            coordinator.Visit?.Describe(request);
            TaskReply reply = await coordinator.NextTaskAsync(request.Clone(), cancellationToken).ConfigureAwait(false);
            if (reply is { Published: { } offer, Finished: null }) request.Published = offer.Number;
            if (subscriber is not null) await subscriber.FollowAsync(reply, coordinator, cancellationToken).ConfigureAwait(false);
            if (coordinator.Visit?.Accept(reply) == false) return null;
            if (reply.Nothing is null) return reply;
        }
    }
}
