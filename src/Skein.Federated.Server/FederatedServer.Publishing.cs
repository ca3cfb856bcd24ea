using System.Diagnostics;

namespace Skein.Federated.Server;

// The published models, as the process that runs the server sees them.
public sealed partial class FederatedServer
{
    private int reportedModel;
    private string? reportedObjection;

    /// <summary>
    /// The latest published model, which may be an earlier training's; null if there is none, or the rounds have not begun. Devices can
    /// fetch it until the server is disposed.
    /// </summary>
    public PublishedModel? Published => host.Watch.Started.IsCompleted ? host.Watch.Current.Published?.Model : null;

    /// <inheritdoc cref="TrainingView.Objection"/>
    internal string? Objection => host.Watch.Current.Objection;

    /// <summary>Called by <see cref="RoundsAsync"/> with each newer published model and its packed folder.</summary>
    internal Action<PublishedModel, byte[]>? OnPublished { get; set; }

    /// <summary>Called by <see cref="RoundsAsync"/> with each new <see cref="Objection"/>.</summary>
    internal Action<string>? OnWithheld { get; set; }

    /// <summary>Waits while devices fetch the published model.</summary>
    /// <param name="limit">The longest wait.</param>
    /// <param name="endsEarly">Whether to return once every device that is enrolled now has the model, or is revoked.</param>
    /// <param name="cancellationToken">Stops waiting.</param>
    internal async Task ServeAsync(TimeSpan limit, bool endsEarly, CancellationToken cancellationToken)
    {
        List<DeviceStatus> lacking = endsEarly ? await ListDevicesAsync(cancellationToken).ConfigureAwait(false) : [];
        for (var clock = Stopwatch.StartNew(); clock.Elapsed < limit;)
        {
            if (host.Failure.IsCompleted) throw await host.Failure.ConfigureAwait(false);
            lacking.RemoveAll(device => device.IsRevoked || host.Published.IsReleased(device.Client));
            if (endsEarly && lacking is []) return;
            await Task.Delay(Pause, cancellationToken).ConfigureAwait(false);
        }
    }

    private async Task ReportPublishingAsync(TrainingView view, CancellationToken cancellationToken)
    {
        if (view.Objection is { } objection && objection != reportedObjection) OnWithheld?.Invoke(objection);
        reportedObjection = view.Objection;
        if (OnPublished is null || view.Published is not { HasFolder: true } latest || latest.Model.Number == reportedModel) return;
        reportedModel = latest.Model.Number;
        string name = latest.NameFile(PublishedFile.Folder);

        // A later model may have replaced it already.
        byte[]? folder = await AskAsync(() => store.ReadAsync(name), cancellationToken).ConfigureAwait(false);
        if (folder is not null) OnPublished(latest.Model, folder);
    }
}
