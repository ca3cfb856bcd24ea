namespace Skein.Federated.Devices.Statistics;

/// <summary>A device's part in the column statistics that a federation computes before it trains. Does not need LibTorch.</summary>
internal static class DeviceStatistics
{
    /// <summary>
    /// Enrols the device if necessary, and answers the coordinator's queries until the statistics are complete. The answers have the
    /// run's protection, and count against <see cref="FederatedClientOptions.Policy"/>. A device that comes later sends nothing.
    /// </summary>
    /// <param name="options">The device's settings.</param>
    /// <param name="columns">The device's training rows.</param>
    /// <param name="cancellationToken">Stops waiting.</param>
    /// <returns>
    /// The preprocessing that the coordinator derived from the statistics; for a table, the content of <c>model.json</c>.
    /// </returns>
    /// <exception cref="FederatedException">
    /// The coordinator or the device's policy refuses, or the coordinator stays unreachable.
    /// </exception>
    public static async Task<string> ContributeAsync(
        FederatedClientOptions options, LocalColumns columns, CancellationToken cancellationToken = default)
    {
        using var device = new DeviceClient(options);
        return await device.ContributeAsync(columns, cancellationToken).ConfigureAwait(false);
    }
}
