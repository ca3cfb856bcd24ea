using System.ComponentModel;
using System.Net;
using Skein.Collectives.Rendezvous;

namespace Skein.ParameterServer.Control;

/// <content>Members of release 3c5282c, which only <c>Coordinator.StartAsync</c> reads.</content>
public sealed partial record CoordinatorOptions
{
    /// <summary>The shared key with which workers and servers authenticate to the coordinator.</summary>
    [Obsolete("Pass the secret to CoordinatorHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public JobSecret Secret { get; init; } = null!;

    /// <summary>The address at which workers and servers register; port 0 picks a free port. Default: loopback.</summary>
    [Obsolete("Pass the address to CoordinatorHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public IPEndPoint Listen { get; init; } = new(IPAddress.Loopback, 0);
}
