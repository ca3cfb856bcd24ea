using System.Security.Cryptography;
using Google.Protobuf;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Sites;

namespace Skein.Federated.Tests.Privacy;

public sealed class SessionMasksTests
{
    private readonly ClientIdentity[] identities =
        [.. Enumerable.Range(0, 3).Select(static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(32)))];

    [Fact]
    public void Masks_cancel_in_the_sum_and_recur_in_no_step_or_session()
    {
        HashSet<long> seen = [7];
        foreach (SessionMasks[] sites in (SessionMasks[][])[Open(), Open()])
        {
            for (int step = 0; step < 3; step++)
            {
                long[] hidden = Array.ConvertAll(sites, HideSeven);

                Assert.Equal(21, unchecked(hidden[0] + hidden[1] + hidden[2]));
                Assert.All(hidden, value => Assert.True(seen.Add(value)));
                foreach (SessionMasks site in sites) site.Advance([21]);
            }
        }
    }

    [Fact]
    public void Masks_do_not_cancel_after_a_site_was_told_another_sum()
    {
        SessionMasks[] sites = Open();
        foreach (SessionMasks site in sites) site.Advance([site == sites[0] ? 20 : 21]);

        Assert.NotEqual(21, unchecked(HideSeven(sites[0]) + HideSeven(sites[1]) + HideSeven(sites[2])));
    }

    [Fact]
    public void A_session_with_a_replaced_key_or_two_sites_is_refused()
    {
        Assert.Throws<FederatedException>(() => Open(static session => session.Sum.Members[2].Content = session.Sum.Members[1].Content));
        Assert.Throws<FederatedException>(() => Open(count: 2));
    }

    private static long HideSeven(SessionMasks site)
    {
        long[] values = [7];
        site.Hide(values);
        return values[0];
    }

    private SessionMasks[] Open(Action<SiteSession>? alter = null, int count = 3)
    {
        SessionMasks[] sites = [.. identities.Take(count).Select(static (identity, client) => new SessionMasks(client, identity))];
        var session = new SiteSession { Sum = new() };
        foreach ((int client, SessionMasks site) in sites.Index())
        {
            session.Keys.Add(new SumPart { Client = client, Content = site.SignedKey });
            session.Sum.Members.Add(new SumPart { Client = client, Content = ByteString.CopyFrom(identities[client].PublicKey.Span) });
        }

        alter?.Invoke(session);
        foreach (SessionMasks site in sites) site.Agree(session, "settings"u8);
        return sites;
    }
}
