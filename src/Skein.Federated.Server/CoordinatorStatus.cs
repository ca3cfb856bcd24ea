namespace Skein.Federated.Server;

/// <summary>The progress of a federated run.</summary>
/// <param name="Rounds">The number of completed rounds.</param>
/// <param name="Last">The total number of rounds.</param>
/// <param name="Open">The round that waits for updates; null between rounds.</param>
/// <param name="Target">The number of clients selected for that round.</param>
/// <param name="Arrived">The number of selected clients that have delivered their update.</param>
/// <param name="Present">The number of clients waiting for the next round.</param>
internal sealed record CoordinatorStatus(int Rounds, int Last, int? Open, int Target, int Arrived, int Present)
{
    /// <summary>The latest published model; null if there is none, or the rounds have not begun.</summary>
    public PublishedModel? Published { get; init; }
}

/// <summary>The coordinator's record of an enrolled device.</summary>
/// <param name="Client">The device's number.</param>
/// <param name="Name">The name that the device chose.</param>
/// <param name="Enrolled">The time at which the device enrolled.</param>
/// <param name="IsRevoked">Whether the device's access was revoked.</param>
/// <param name="LastRound">The last round for which the device has sent an update; null for none.</param>
internal sealed record DeviceStatus(int Client, string Name, DateTimeOffset Enrolled, bool IsRevoked, int? LastRound);
