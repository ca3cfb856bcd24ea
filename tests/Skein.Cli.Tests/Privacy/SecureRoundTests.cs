using Skein.Federated.Server;
using Skein.Federated.Server.Grains;

namespace Skein.Cli.Tests;

/// <summary>The conditions under which a coordinator opens or continues a secure sum.</summary>
public sealed class SecureRoundTests
{
    [Theory]
    [InlineData(false, 2, 2)]
    [InlineData(true, 2, 3)]
    [InlineData(true, 5, 5)]
    public void A_standing_round_waits_for_the_devices_that_its_sum_needs(bool isSecure, int minimum, int awaited)
    {
        var options = new FederatedServerOptions { Rounds = 1, State = "memory:", MinimumClients = minimum, SecureAggregation = isSecure };
        Assert.Equal(awaited, TrainingGrain.CountUpdatesToOpen(options with { RoundInterval = TimeSpan.FromMinutes(1) }));
        Assert.Equal(awaited, TrainingGrain.CountUpdatesToOpen(options with { PublishEvery = 1 }));
    }

    [Fact]
    public async Task A_message_of_a_sum_waits_until_a_restarted_coordinator_has_read_its_state()
    {
        var slot = new ModelSlot(plan: null);
        Task message = slot.AwaitPhaseAsync();
        Assert.False(message.IsCompleted);

        slot.WasFinished.SetResult(false);

        await message;
    }
}
