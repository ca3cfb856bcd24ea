using System.Net;
using System.Net.NetworkInformation;
using System.Net.Sockets;
using Skein.Cli.Doctor;

namespace Skein.Cli.Tests;

public sealed class DoctorPortTests
{
    [Fact]
    public void The_check_of_the_ports_takes_one_without_listening()
    {
        using Socket socket = TransportChecks.BindFreePort();

        var bound = (IPEndPoint)socket.LocalEndPoint!;
        Assert.NotEqual(0, bound.Port);
        Assert.DoesNotContain(bound, IPGlobalProperties.GetIPGlobalProperties().GetActiveTcpListeners());
    }
}
