using System.ComponentModel;
using System.Net;
using Skein.Collectives.Rendezvous;

namespace Skein.ParameterServer.Control;

/// <content>Members of release 3c5282c, which only <c>Coordinator.StartAsync</c> reads.</content>
public sealed partial record CoordinatorOptions
{
    /// <summary>The secret that proves that a member belongs to the job.</summary>
    [Obsolete("Pass the secret to CoordinatorHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public JobSecret Secret { get; init; } = null!;

    /// <summary>The address where members register; port 0 lets the system choose. Default: loopback.</summary>
    [Obsolete("Pass the address to CoordinatorHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public IPEndPoint Listen { get; init; } = new(IPAddress.Loopback, 0);
}
