using Skein.Core.Wire;

namespace Skein.Collectives.Tests.Rendezvous;

public sealed class HostPortTests
{
    [Theory]
    [InlineData("10.0.0.1:29500", "10.0.0.1", 29500)]
    [InlineData("node-0.example:1", "node-0.example", 1)]
    [InlineData("[::1]:65535", "::1", 65535)]
    public void A_host_and_a_port_are_split(string text, string host, int port) => Assert.Equal((host, port), HostPort.Read(text));

    [Theory]
    [InlineData("")]
    [InlineData("localhost")]
    [InlineData(":80")]
    [InlineData("localhost:")]
    [InlineData("localhost:0")]
    [InlineData("localhost:65536")]
    [InlineData("localhost:-1")]
    [InlineData("localhost: 80")]
    public void What_is_no_place_to_connect_to_is_null(string text) => Assert.Null(HostPort.Read(text));
}
