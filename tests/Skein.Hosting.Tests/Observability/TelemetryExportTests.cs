using System.Net;
using System.Net.Sockets;
using Skein.Hosting.Observability;

namespace Skein.Hosting.Tests.Observability;

public sealed class TelemetryExportTests
{
    [Fact]
    public void A_port_that_is_in_use_is_named()
    {
        using var other = TcpListener.Create(0);
        other.Start();
        int port = ((IPEndPoint)other.LocalEndpoint).Port;
        IOException error = Assert.Throws<IOException>(() => TelemetryExport.Start(0, port, null));
        Assert.StartsWith($"port {port}, where Prometheus would read, is in use", error.Message, StringComparison.Ordinal);
    }
}
