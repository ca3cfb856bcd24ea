using Skein.Collectives.Rendezvous;
using Skein.Core.Wire;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>The settings with which a worker connects to a parameter-server job. Immutable.</summary>
public sealed record ParameterServerOptions
{
    /// <summary>The environment variable that names the coordinator, as HOST:PORT.</summary>
    public const string CoordinatorVariable = CoordinatorClient.AddressVariable;

    /// <summary>The host name or IP address of the parameter-server job's coordinator.</summary>
    public required string CoordinatorHost { get; init; }

    /// <summary>The TCP port of the parameter-server job's coordinator.</summary>
    public required int CoordinatorPort { get; init; }

    /// <summary>The shared key that authenticates the job's connections.</summary>
    public required JobSecret Secret { get; init; }

    /// <summary>This worker's rank. Null joins a running elastic job as an additional worker.</summary>
    public int? Rank { get; init; }

    /// <summary>
    /// Whether a <see cref="Trainer"/> overlaps pushing gradients to the servers with the backward pass. If null (the default), it does,
    /// unless all servers are on this host and the job already occupies all its CPU cores.
    /// </summary>
    public bool? Overlap { get; init; }

    /// <summary>Whether the job may span several hosts; null to decide by the coordinator's address.</summary>
    internal bool? SpansHosts { get; init; }

    /// <summary>
    /// Reads the options from the environment: <c>SKEIN_COORDINATOR</c>, the job secret, and the rank set by the launcher.
    /// </summary>
    /// <exception cref="RendezvousException">A variable is missing or malformed. The message names it.</exception>
    public static ParameterServerOptions FromEnvironment() => FromEnvironment(
        Environment.GetEnvironmentVariable(CoordinatorVariable) is { Length: > 0 } address
            ? address
            : throw new RendezvousException(
                $"{CoordinatorVariable} is not set: start the program with skein launch --servers S, "
                + "or set it to the coordinator's HOST:PORT"));

    /// <summary>Reads the options from the environment, but uses the coordinator at <paramref name="address"/> (HOST:PORT).</summary>
    /// <exception cref="RendezvousException">The address or a variable is missing or malformed.</exception>
    public static ParameterServerOptions FromEnvironment(string address)
    {
        (string host, int port) = ParseAddress(address);
        JobSecret secret = JobSecret.FromEnvironment()
            ?? throw new JobAuthenticationException(
                "the job secret is not set: set SKEIN_JOB_SECRET or SKEIN_JOB_SECRET_FILE to the coordinator's secret");
        return new ParameterServerOptions
        {
            CoordinatorHost = host,
            CoordinatorPort = port,
            Secret = secret,
            Rank = LauncherEnvironment.HasRank() ? LauncherEnvironment.Read().Rank : null,
        };
    }

    /// <summary>Parses an address of the form HOST:PORT.</summary>
    /// <exception cref="RendezvousException">The text is malformed.</exception>
    public static (string Host, int Port) ParseAddress(string address) => HostPort.Read(address)
        ?? throw new RendezvousException($"the coordinator's address is '{address}': expected HOST:PORT");
}
