using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Tests.Privacy;

/// <summary>Secure sums are exact, and nobody who cheats or looks on learns a client's values.</summary>
public sealed class SecureSumTests
{
    [Theory]
    [InlineData(10, 0, 0)]
    [InlineData(10, 1, 1)]
    [InlineData(10, 3, 3)]
    [InlineData(10, 1, 3)]
    [InlineData(4, 0, 1)]
    // So many that not all are neighbours of all.
    [InlineData(155, 8, 15, ThreatModel.HonestButCurious, Traits = ["Duration", "Long"])]
    [Trait("Tier", "Full")]
    public void The_sum_is_exactly_that_of_those_whose_values_arrived(
        int clients, int withoutShares, int withoutValues, ThreatModel threatModel = ThreatModel.Active)
    {
        var round = new SecureRound(clients, length: clients > 100 ? 50 : 5000, threatModel);
        round.Advertise();
        round.Share(withoutShares);
        round.Mask(withoutValues);
        round.Confirm(withoutValues);
        round.Reveal(withoutValues);

        Assert.Equal(round.SumFrom(withoutValues), round.Server.Sum());
    }

    [Fact]
    public void A_client_that_is_lost_after_its_values_arrived_counts()
    {
        var round = new SecureRound(10, length: 100);
        round.Advertise();
        round.Share();
        round.Mask(1);
        round.Confirm(2);
        round.Reveal(3);

        Assert.Equal(round.SumFrom(1), round.Server.Sum());
    }

    [Fact]
    public void What_the_server_sees_of_a_client_looks_like_random_numbers()
    {
        var round = new SecureRound(3, length: 100_000);
        round.Values[0].AsSpan().Clear();
        round.Advertise();
        round.Share();
        IReadOnlyDictionary<int, byte[]> shares = round.Server.EndSharing()[0];

        int[] seen = round.Clients[0].Mask(shares, round.Values[0]).Values;

        // Of bits that are 0 or 1 by chance, a part this far from half comes once in a million times.
        double ones = MemoryMarshal.Cast<int, uint>(seen).ToArray().Sum(static value => (double)BitOperations.PopCount(value));
        Assert.InRange((ones - (16.0 * seen.Length)) / Math.Sqrt(8.0 * seen.Length), -4.9, 4.9);
        Assert.Equal(seen.Length, seen.Distinct().Count(), 10.0);
    }

    [Fact]
    public void Too_few_clients_reveal_nothing()
    {
        var round = new SecureRound(10, length: 10);
        round.Advertise();
        round.Share();
        round.Mask(4);
        Assert.Contains(
            "6 of 10 clients are left, and 7 are needed", Assert.Throws<InvalidOperationException>(() => round.Confirm(4)).Message);

        // Nor do they if the server asks them nevertheless.
        Assert.Contains("and 7 are needed", Assert.Throws<InvalidOperationException>(
            () => round.Clients[9].Confirm([4, 5, 6, 7, 8, 9])).Message);
        var small = new SecureRound(3, length: 10);
        small.Advertise(1);
        Assert.Contains("the round needs 3", Assert.Throws<InvalidOperationException>(() => small.Share(1)).Message);
    }

    // Masks cancel only between clients that are each other's neighbours.
    [Fact]
    public void In_a_large_round_a_client_has_only_some_neighbours_and_is_a_neighbour_of_each()
    {
        const int Clients = 155;
        var round = new SecureRound(Clients, length: 1, ThreatModel.HonestButCurious);
        round.Advertise();

        var roster = new Roster(round.Plan, round.Server.EndAdvertising());

        int[][] holders = [.. Enumerable.Range(0, Clients).Select(roster.HoldersOf)];
        foreach ((int client, int[] own) in holders.Index())
        {
            Assert.InRange(own.Length, roster.Threshold, Clients - 1);
            Assert.Equal(own.Length, own.Distinct().Count());
            Assert.Contains(client, own);
            Assert.All(own, neighbour => Assert.True(holders[neighbour].Contains(client)));
        }
    }

    [Fact]
    public void A_server_that_lies_about_who_dropped_out_gets_no_secrets()
    {
        var round = new SecureRound(10, length: 10);
        round.Advertise();
        round.Share();
        round.Mask();
        IReadOnlyCollection<int> arrived = round.Server.EndMasking();
        // Client 0's neighbours would give its key to whoever says that its values are missing, and its seed to whoever says that they
        // are not.
        Confirmation[] lied = [.. round.Clients[1..4].Select(static client => client.Confirm([.. Enumerable.Range(1, 9)]))];
        Confirmation[] told = [.. round.Clients[4..].Select(client => client.Confirm(arrived))];

        foreach (SecureSumClient client in round.Clients[1..])
        {
            string refusal = Assert.Throws<InvalidDataException>(() => client.Reveal([.. lied, .. told, .. told])).Message;
            Assert.Contains("inconsistent lists", refusal);
        }

        Assert.Throws<InvalidOperationException>(() => round.Clients[5].Reveal(told));
        Assert.Contains("signature is invalid", Assert.Throws<InvalidDataException>(() => round.Server.Accept(lied[0])).Message);
    }

    [Fact]
    public void A_message_that_was_changed_is_refused()
    {
        var round = new SecureRound(4, length: 10);
        AdvertisedKeys keys = round.Clients[0].Advertise();
        Assert.Contains("lack a valid signature", Assert.Throws<InvalidDataException>(
            () => round.Server.Accept(keys with { MaskKey = keys.ShareKey })).Message);
        Assert.Throws<InvalidDataException>(() => round.Server.Accept(keys with { Client = 1 }));
        Assert.Throws<InvalidDataException>(() => round.Server.Accept(keys with { Client = 77 }));
        Assert.True(round.Server.Accept(keys));
        Assert.False(round.Server.Accept(keys));
        foreach (SecureSumClient client in round.Clients[1..]) round.Server.Accept(client.Advertise());
        round.Share();
        var shares = round.Server.EndSharing()[0].ToDictionary();
        shares[2] = [.. shares[2]];
        shares[2][5] ^= 1;

        string refusal = Assert.Throws<InvalidDataException>(() => round.Clients[0].Mask(shares, round.Values[0])).Message;

        Assert.Contains("client 0 cannot decrypt the share of client 2", refusal);
    }

    [Fact]
    public void A_false_share_ends_the_round_instead_of_a_wrong_sum()
    {
        var round = new SecureRound(4, length: 10);
        round.Advertise();
        round.Share();
        round.Mask();
        round.Confirm();
        IReadOnlyCollection<Confirmation> confirmations = round.Server.EndConfirming();
        foreach (SecureSumClient client in round.Clients)
        {
            RevealedShares shares = client.Reveal(confirmations);
            // Three of the four parts give a secret: one of the false ones is among them.
            if (shares.Client < 2)
            {
                shares = shares with { Shares = shares.Shares.ToDictionary(static share => share.Key, static _ => new byte[32]) };
            }

            round.Server.Accept(shares);
        }

        Assert.Contains("a false share", Assert.Throws<InvalidDataException>(round.Server.Sum).Message);
    }

    [Fact]
    public void As_many_shares_as_needed_give_the_secret_and_one_less_leave_every_secret_possible()
    {
        byte[][] shares = SecretShares.Split([42, 7], count: 9, threshold: 4);

        Assert.Equal([42, 7], SecretShares.Join([(8, shares[8]), (0, shares[0]), (5, shares[5]), (3, shares[3])], count: 9));
        var possible = Enumerable.Range(0, 1 << 16).Select(last => BitConverter.ToUInt16(
            SecretShares.Join([(8, shares[8]), (0, shares[0]), (5, shares[5]), (3, BitConverter.GetBytes((ushort)last))], count: 9)));
        Assert.Equal(1 << 16, possible.Distinct().Count());
    }

    [Fact]
    public void A_secret_can_have_more_shares_than_a_byte_has_values()
    {
        byte[] secret = [.. Enumerable.Range(0, 32).Select(static value => (byte)value)];
        (int, byte[])[] shares = [.. SecretShares.Split(secret, count: 600, threshold: 401).Index()];
        new Random(1).Shuffle(shares);

        Assert.Equal(secret, SecretShares.Join(shares[..401], count: 600));
        Assert.NotEqual(secret, SecretShares.Join(shares[..400], count: 600));
    }
}
