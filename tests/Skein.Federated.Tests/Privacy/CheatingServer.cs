using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Tests.Privacy;

/// <summary>
/// Plays one secure sum against real clients. It withholds keys and shares, declares dropouts, sends two lists of survivors and ignores
/// refusals, all as a seeded generator decides. The last clients collude: it reads their shares and signs for them.
/// </summary>
internal sealed class CheatingServer
{
    private readonly Random random;
    private readonly ClientIdentity[] identities;
    private readonly SecureSumPlan plan;
    private readonly SecureSumClient[] clients;
    private readonly int[] colluding;

    public CheatingServer(int count, int colluders, ThreatModel threatModel, int seed)
    {
        random = new Random(seed);
        identities = [.. Enumerable.Range(0, count).Select(static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(32)))];
        var keys = identities.Index().ToDictionary(static one => one.Index, static one => one.Item.PublicKey);
        plan = new SecureSumPlan(Guid.NewGuid(), 1, keys) { ThreatModel = threatModel };
        clients = [.. identities.Select((identity, client) => new SecureSumClient(plan, client, identity))];
        colluding = [.. Enumerable.Range(count - colluders, colluders)];
    }

    /// <summary>Returns the size of the smallest group of honest clients whose sum the server can unmask; null if there is none.</summary>
    public int? Play()
    {
        int[] all = [.. Enumerable.Range(0, clients.Length)], targets = all[..random.Next(1, 3)];
        int[] others = [.. all.Except(targets).Except(colluding)];
        int[] listed = [.. all.Except(random.Next(4) == 0 ? Some(others, others.Length) : [])];
        Dictionary<int, AdvertisedKeys> keys = listed.ToDictionary(static client => client, client => clients[client].Advertise());
        Dictionary<int, SealedShares> shares = Ask(listed, client => clients[client].Share(keys.Values));
        if (shares.Count == 0) return null;

        // Targets mask only with clients whose keys the server has, or will get by declaring them dropped.
        int[] dropped = Some([.. others.Intersect(listed)], listed.Length / 2);
        bool isolates = random.Next(4) > 0, withholdsAtRandom = random.Next(4) == 0;
        Dictionary<int, int[]> partners = listed.ToDictionary(static client => client, client => listed.Where(other => other != client
            && (colluding.Contains(client)
                || (isolates && targets.Contains(client)
                    ? !others.Contains(other) || dropped.Contains(other)
                    : !withholdsAtRandom || random.Next(8) > 0))).ToArray());
        Dictionary<int, MaskedVector> masked = Ask(listed, client => clients[client].Mask(
            partners[client].ToDictionary(static from => from, from => shares[from].Shares[client]), [0]));

        var roster = new Roster(plan, keys.Values);
        int[][] lists = [[.. listed.Except(dropped)], [.. listed.Except(random.Next(2) == 0 ? targets : Some(listed, listed.Length / 3))]];
        bool equivocates = random.Next(3) == 0;
        Dictionary<int, int[]> told = listed.Except(colluding)
            .ToDictionary(static client => client, _ => lists[equivocates ? random.Next(2) : 0]);
        Dictionary<int, Confirmation> signed = Ask(told.Keys, client => clients[client].Confirm(told[client]));
        Dictionary<int, RevealedShares> revealed = Ask(told.Keys, client => clients[client].Reveal(
            [.. signed.Values, .. colluding.Select(one => new Confirmation(one, identities[one].Sign(roster.Statement(told[client]))))]));

        int[] knownKeys = [.. listed.Where(client => colluding.Contains(client)
            || Recovers(client, isSeed: false, secret => KeyAgreement.PublicKeyOf(secret).SequenceEqual(keys[client].MaskKey)))];
        int[] knownSeeds = [.. masked.Keys.Except(colluding)
            .Where(client => Recovers(client, isSeed: true, secret => SHA256.HashData(secret).SequenceEqual(shares[client].SeedHash)))];
        return knownSeeds.Min(client => GroupOf(client, partners, knownKeys, knownSeeds));

        // Tries every number of shares, so that the result does not depend on the threshold that the code states.
        bool Recovers(int client, bool isSeed, Func<byte[], bool> isRight)
        {
            (int Place, byte[] Share)[] known = [.. roster.HoldersOf(client)
                .Select((holder, place) => (place, Share: ShareOf(holder, client, isSeed)!)).Where(static one => one.Share is not null)];
            return Enumerable.Range(1, known.Length).Any(count => isRight(SecretShares.Join(known[..count], listed.Length)));
        }

        byte[]? ShareOf(int holder, int client, bool isSeed) => colluding.Contains(holder)
            ? HeldBy(clients[holder]).GetValueOrDefault(client)?[isSeed ? ..32 : 32..]
            : told[holder].Contains(client) == isSeed ? revealed.GetValueOrDefault(holder)?.Shares.GetValueOrDefault(client) : null;
    }

    /// <summary>Returns the size of the smallest group around a client in which every unknown mask cancels; null if none does.</summary>
    private static int? GroupOf(int first, Dictionary<int, int[]> partners, int[] knownKeys, int[] knownSeeds)
    {
        List<int> group = [first];
        for (int next = 0; next < group.Count; next++)
        {
            int client = group[next];
            foreach (int partner in knownKeys.Contains(client) ? [] : partners[client].Except(knownKeys))
            {
                if (!knownSeeds.Contains(partner) || !partners[partner].Contains(client)) return null;
                if (!group.Contains(partner)) group.Add(partner);
            }
        }

        return group.Count;
    }

    private int[] Some(int[] of, int max) => [.. of.OrderBy(_ => random.Next()).Take(random.Next(max + 1))];

    private static Dictionary<int, T> Ask<T>(IEnumerable<int> asked, Func<int, T> answer)
    {
        var answers = new Dictionary<int, T>();
        foreach (int client in asked)
        {
            try
            {
                answers[client] = answer(client);
            }
            catch (Exception refusal) when (refusal is InvalidOperationException or InvalidDataException)
            {
                // The server carries on, and asks this client again in the next step.
            }
        }

        return answers;
    }

    [UnsafeAccessor(UnsafeAccessorKind.Field, Name = "held")]
    private static extern ref Dictionary<int, byte[]> HeldBy(SecureSumClient client);
}
