using System.ComponentModel;
using System.Net.Sockets;

namespace Skein.ParameterServer.Control;

/// <content>Members of release a12f0976, which passed connections as sockets.</content>
public sealed partial class ControlListener
{
    /// <summary>Like <see cref="AcceptStreamAsync"/>, but returns a socket. With encryption, two threads relay its bytes.</summary>
    [Obsolete("Use AcceptStreamAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public async ValueTask<Socket?> AcceptAsync(CancellationToken cancellationToken = default) =>
        (await AcceptStreamAsync(cancellationToken).ConfigureAwait(false))?.ToSocket();
}
