using Skein.Collectives;

namespace Skein.Federated.Server;

/// <summary>
/// The stored training began before the <see cref="FederatedServerOptions.HasLaterDefaults"/> of this start. Nothing was written, and the
/// job starts again with the earlier defaults.
/// </summary>
internal sealed class EarlierDefaultsException() : SkeinException("the state's training began with the defaults of an earlier release");
