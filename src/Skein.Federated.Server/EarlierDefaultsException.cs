using Skein.Collectives;

namespace Skein.Federated.Server;

/// <summary>
/// The stored training began with other defaults than this start has. Nothing was written, and the job starts again with the earlier
/// defaults.
/// </summary>
/// <param name="resolved">The <see cref="FederatedServerOptions.Resolved"/> of the training; null if it stores none.</param>
/// <param name="lacksLaterDefaults">Whether it also precedes the <see cref="FederatedServerOptions.HasLaterDefaults"/>.</param>
internal sealed class EarlierDefaultsException(string? resolved, bool lacksLaterDefaults)
    : SkeinException("the state's training began with other defaults")
{
    public string? Resolved => resolved;

    public bool LacksLaterDefaults => lacksLaterDefaults;
}
