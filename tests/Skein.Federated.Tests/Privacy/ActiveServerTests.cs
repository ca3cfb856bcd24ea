using System.Security.Cryptography;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Tests.Privacy;

/// <summary>Secure aggregation against a server that deviates from the protocol.</summary>
public sealed class ActiveServerTests
{
    // Each with the most colluders that are fewer than a third.
    [Theory]
    [InlineData(4, 1)]
    [InlineData(5, 1)]
    [InlineData(7, 2)]
    [Trait("Tier", "Full")]
    public void No_withholding_or_lie_isolates_fewer_honest_clients_than_promised(int clients, int colluders) =>
        AssertPromise(clients, colluders, seeds: 24);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(7, 2, 120)]
    [InlineData(10, 3, 40)]
    [InlineData(15, 4, 16)]
    [Trait("Duration", "Long")]
    public void The_promise_holds_for_more_seeds_and_larger_rounds(int clients, int colluders, int seeds) =>
        AssertPromise(clients, colluders, seeds);

    [Fact]
    public void The_same_server_isolates_one_client_under_the_weaker_threat_model() => Assert.Contains(
        1, Enumerable.Range(0, 60).Select(static seed => new CheatingServer(5, 1, ThreatModel.HonestButCurious, seed).Play()));

    [Theory]
    [InlineData(5, 4)]
    [InlineData(30, 21)]
    [InlineData(300, 201)]
    public void Every_client_holds_a_share_and_more_than_two_thirds_recover_a_secret(int clients, int threshold)
    {
        (SecureSumPlan plan, SecureSumClient[] members) = Create(clients, static _ => []);
        AdvertisedKeys[] keys = [.. members.Select(static member => member.Advertise())];

        var roster = new Roster(plan, keys[..threshold]);

        Assert.Equal((threshold, threshold, threshold), (roster.Threshold, roster.Quorum, roster.HoldersOf(0).Length));
        Assert.Throws<InvalidOperationException>(() => members[0].Share(keys[..(threshold - 1)]));
    }

    [Fact]
    public void Clients_that_were_given_different_tasks_do_not_mask()
    {
        (_, SecureSumClient[] members) = Create(3, static client => [client == 0 ? (byte)1 : (byte)2]);
        AdvertisedKeys[] keys = [.. members.Select(static member => member.Advertise())];
        SealedShares[] shares = [.. members.Select(member => member.Share(keys))];

        Assert.Throws<InvalidDataException>(
            () => members[0].Mask(shares[1..].ToDictionary(static from => from.Client, static from => from.Shares[0]), [0]));
    }

    private static void AssertPromise(int clients, int colluders, int seeds)
    {
        int promised = (2 * clients / 3) + 1 - colluders;
        int?[] smallest =
            [.. Enumerable.Range(0, seeds).Select(seed => new CheatingServer(clients, colluders, ThreatModel.Active, seed).Play())];
        Assert.All(smallest, size => Assert.InRange(size ?? promised, promised, clients));
        // Some rounds must reach a sum, or the server would have learned nothing for trivial reasons.
        Assert.Contains(smallest, static size => size is not null);
    }

    private static (SecureSumPlan Plan, SecureSumClient[] Members) Create(int clients, Func<int, byte[]> context)
    {
        ClientIdentity[] identities =
            [.. Enumerable.Range(0, clients).Select(static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(32)))];
        var plan = new SecureSumPlan(
            Guid.NewGuid(), 1, identities.Index().ToDictionary(static one => one.Index, static one => one.Item.PublicKey));
        return (plan, [.. identities.Select((key, client) => new SecureSumClient(plan, client, key) { Context = context(client) })]);
    }
}
