using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Connections;

namespace Skein.Collectives.Tests.Rendezvous;

public sealed class NameResolutionTests
{
    [Theory]
    [InlineData(SocketError.HostNotFound)]
    [InlineData(SocketError.TryAgain)]
    [Trait("Tier", "Full")]
    public async Task A_failed_look_up_of_the_master_is_repeated(SocketError failure) =>
        Assert.Equal(IPAddress.Loopback, (await FindAsync(failure, misses: 3, TimeSpan.FromMinutes(1))).Address);

    [Fact]
    public async Task A_name_that_never_resolves_is_blamed_on_its_setting()
    {
        var error = await Assert.ThrowsAsync<RendezvousException>(() => FindAsync(SocketError.HostNotFound, int.MaxValue, TimeSpan.Zero));
        Assert.StartsWith("MASTER_ADDR names 'job-0', which does not resolve", error.Message, StringComparison.Ordinal);
    }

    private static Task<ListenAddress> FindAsync(SocketError failure, int misses, TimeSpan timeout) => ListenAddress.FindAsync(
        "job-0", withinHost: true, "MASTER_ADDR", timeout, logger: null,
        (_, _) => misses-- > 0 ? throw new SocketException((int)failure) : Task.FromResult<IPAddress[]>([IPAddress.Loopback]),
        TestContext.Current.CancellationToken);
}
