using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Federated.Privacy;

namespace Skein.Federated;

/// <summary>The settings by which a device reaches its coordinator.</summary>
public sealed record FederatedClientOptions
{
    /// <summary>The coordinator, as <c>https://host:7443</c>.</summary>
    public required Uri Server { get; init; }

    /// <summary>
    /// The file with the enrolment token, which the coordinator has written. It is read once, until the device has a token of its own.
    /// </summary>
    public required string TokenFile { get; init; }

    /// <summary>
    /// The folder where the device keeps its own token, and an update that has not been delivered. It is this client's alone.
    /// </summary>
    public required string StateDirectory { get; init; }

    /// <summary>
    /// The file with the coordinator's certificate (PEM): no other is accepted. Null: one that this system trusts, for the server's name.
    /// </summary>
    public string? ServerCertificate { get; init; }

    /// <summary>
    /// The file with the members of secure sums, a line for each, as the file <c>member</c> in its <see cref="StateDirectory"/> has it:
    /// with others the device takes no part. Null: it believes the coordinator who the others are.
    /// </summary>
    public string? Members { get; init; }

    /// <summary>The protection that the device insists on, whatever the coordinator asks for. Default: none.</summary>
    public DevicePolicy Policy { get; init; } = new();

    /// <summary>The number of the client of the training that it is to be, from 0; null for the next that is free.</summary>
    public int? Client { get; init; }

    /// <summary>
    /// The device's name in the coordinator's log, device list and results: 1 to 255 characters, without control characters. Default
    /// null: the name it last used, or the machine's name at first.
    /// </summary>
    public string? Name
    {
        get;
        init => field = value is null || (value.Length is >= 1 and <= 255 && !value.Any(char.IsControl))
            ? value
            : throw new ArgumentException("a device's name must have 1 to 255 characters and no control characters", nameof(value));
    }

    /// <summary>The time for which the device goes on trying to reach a coordinator that does not answer. Default: a day.</summary>
    public TimeSpan Patience { get; init; } = TimeSpan.FromDays(1);

    /// <summary>Hears of each round (information), and when the coordinator is away (warning). Default: nobody.</summary>
    public ILogger Logger { get; init; } = NullLogger.Instance;
}
