using Skein.Federated.Devices.Client;

namespace Skein.Federated.Devices.Publishing;

/// <summary>Keeps the model that a device serves at its coordinator's latest publication. Not thread-safe.</summary>
internal abstract class ModelSubscriber
{
    /// <summary>The published model that the device serves; null for none.</summary>
    public abstract PublishedModel? Current { get; }

    /// <summary>Whether the current training publishes before its end.</summary>
    public bool IsStanding { get; private set; }

    /// <summary>Whether the training has ended with a model that must not replace the served one.</summary>
    public bool IsFinalWithheld { get; private set; }

    /// <summary>The publication of the training's final model, which the trainer receives; null if the reply had none.</summary>
    protected PublishedOffer? Final { get; private set; }

    /// <summary>The calibration of that model.</summary>
    protected double[] FinalSettings { get; private set; } = [];

    /// <summary>Whether it adopts publications during the current training.</summary>
    protected virtual bool Follows => true;

    /// <summary>Takes the news that come with a task.</summary>
    public async Task FollowAsync(TaskReply reply, CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        IsStanding = reply.IsStanding;
        IsFinalWithheld = Follows && reply.Finished is { IsWithheld: true };
        Final = !IsFinalWithheld && reply.Published?.Model == reply.Finished?.Model ? reply.Published : null;
        if (reply.Finished is { } finished) FinalSettings = [.. finished.Settings, .. finished.Calibration];
        if (!Follows || Final is not null || reply.Published is not { } offer) return;

        // A round that has selected the device must not take it for absent meanwhile.
        Task adoption = AdoptAsync(offer, coordinator, cancellationToken);
        await coordinator.AttendAsync(adoption).ConfigureAwait(false);
        await adoption.ConfigureAwait(false);
    }

    /// <summary>Fetches the latest publication, unless the device has it, and returns whether the training has ended.</summary>
    public async Task<bool> FetchAsync(CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        // The last request finds a model that has replaced the offered one, or tells the coordinator that the device is served.
        for (int tried = Current?.Number ?? 0; ;)
        {
            PublishedOffer offer = await coordinator.DescribePublishedAsync(Current?.Number ?? 0, cancellationToken).ConfigureAwait(false);
            if (offer.Number <= tried) return offer.IsFinished;
            tried = offer.Number;
            await AdoptAsync(offer, coordinator, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Downloads a model and replaces the served one, unless the coordinator lacks one of its files.</summary>
    protected abstract Task AdoptAsync(PublishedOffer offer, CoordinatorConnection coordinator, CancellationToken cancellationToken);
}
