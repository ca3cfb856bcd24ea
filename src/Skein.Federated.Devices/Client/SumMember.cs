using Google.Protobuf;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices.Client;

/// <summary>A device's part in the secure sum of a round: it hides its numbers, and later helps to take the masks off the sum.</summary>
internal sealed class SumMember
{
    private const int KeyBytes = 32, SignatureBytes = 64, FewestMembers = 3;

    private readonly CoordinatorConnection coordinator;
    private readonly SecureSumClient member;
    private readonly int client;
    private readonly int round;
    private int step;

    /// <param name="coordinator">Passes messages on.</param>
    /// <param name="task">The round, with a secure sum.</param>
    /// <param name="identity">Who the device is.</param>
    /// <param name="known">The file with the members that its user knows; null for whom the coordinator names.</param>
    /// <param name="personal">The terms of the personal models, which all members must have too; null for none.</param>
    /// <exception cref="FederatedException">The coordinator names others than the file.</exception>
    public SumMember(
        CoordinatorConnection coordinator, TrainingTask task, DeviceIdentity identity, string? known, PersonalTerms? personal = null)
    {
        (this.coordinator, round, client) = (coordinator, task.Round, identity.Client!.Value);
        SecureSum sum = task.Protection.Sum;
        Dictionary<int, ReadOnlyMemory<byte>> members = MembersOf(sum);
        if (known is not null) Check(known, members);
        var plan = new SecureSumPlan(new Guid(sum.Name.Span), 2 * (task.Length + 1), members, Math.Max(FewestMembers, sum.Minimum))
        {
            HasLongNumbers = true,
            ThreatModel = sum.AssumesHonestServer ? ThreatModel.HonestButCurious : ThreatModel.Active,
        };
        member = new SecureSumClient(plan, client, identity.ToSigner()) { Context = DigestOf(task, personal) };
    }

    /// <summary>Returns the signing key of each member.</summary>
    public static Dictionary<int, ReadOnlyMemory<byte>> MembersOf(SecureSum sum) =>
        sum.Members.DistinctBy(static one => one.Client).ToDictionary(static one => one.Client, static one => one.Content.Memory);

    /// <summary>Sends the answer to a query, in a secure sum if it has one. The answer may depend on the number of members.</summary>
    public static async Task AnswerAsync(
        CoordinatorConnection coordinator, TrainingTask round, DeviceIdentity identity, FederatedClientOptions options,
        Func<int, long[]> compute, CancellationToken cancellationToken)
    {
        if (round.Protection.Sum is null)
        {
            byte[] answer = AnswerFormat.Encode(compute(1));
            await coordinator.AnswerAsync(round.Round, answer, cancellationToken).ConfigureAwait(false);
            return;
        }

        var sum = new SumMember(coordinator, round, identity, options.Members);
        bool isReading = false;
        try
        {
            if (await sum.HideAsync(Read, cancellationToken).ConfigureAwait(false) is { } masked
                && await coordinator.AnswerAsync(round.Round, masked, cancellationToken).ConfigureAwait(false))
            {
                await sum.RevealAsync(cancellationToken).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (!isReading && error is InvalidOperationException or InvalidDataException)
        {
            // The coordinator has at most the masked vector, which reveals nothing.
            options.Logger.LogWarning("a sum over the devices' rows continues without this client: {Reason}", error.Message);
        }

        // A fault in the device's own data would recur in every repetition of the query, so it must stop the device.
        long[] Read(int members)
        {
            isReading = true;
            long[] answer = compute(members);
            isReading = false;
            return answer;
        }
    }

    /// <summary>Agrees on masks with the others, and hides numbers by them.</summary>
    /// <param name="numbers">Returns the numbers, of how many clients there are in the sum.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <returns>What the coordinator may see; null when the sum goes on without this device.</returns>
    public async Task<byte[]?> HideAsync(Func<int, long[]> numbers, CancellationToken cancellationToken)
    {
        AdvertisedKeys own = member.Advertise();
        SumPart[] message = [Part(client, [.. own.MaskKey, .. own.ShareKey, .. own.Signature])];
        if (await ExchangeAsync(message, cancellationToken).ConfigureAwait(false) is not { } all) return null;
        AdvertisedKeys[] keys = [.. all.Select(ToKeys)];
        SealedShares shares = member.Share(keys);
        message = [Part(client, shares.SeedHash), .. shares.Shares.Select(static one => Part(one.Key, one.Value))];
        if (await ExchangeAsync(message, cancellationToken).ConfigureAwait(false) is not { } received) return null;
        MaskedVector hidden = member.Mask(
            received.ToDictionary(static part => part.Client, static part => part.Content.ToByteArray()),
            MemoryMarshal.Cast<long, int>(numbers(keys.Length)));
        return MemoryMarshal.AsBytes(hidden.Values.AsSpan()).ToArray();
    }

    /// <summary>Helps to take the masks off the sum, once the hidden numbers are delivered.</summary>
    public async Task RevealAsync(CancellationToken cancellationToken)
    {
        if (await ExchangeAsync([], cancellationToken).ConfigureAwait(false) is not { } arrived) return;
        Confirmation signed = member.Confirm([.. arrived.Select(static part => part.Client)]);
        if (await ExchangeAsync([Part(client, signed.Signature)], cancellationToken).ConfigureAwait(false) is not { } confirmed) return;
        RevealedShares revealed = member.Reveal(
            [.. confirmed.Select(static part => new Confirmation(part.Client, part.Content.ToByteArray()))]);
        await ExchangeAsync([.. revealed.Shares.Select(static one => Part(one.Key, one.Value))], cancellationToken).ConfigureAwait(false);
    }

    private Task<IReadOnlyList<SumPart>?> ExchangeAsync(IEnumerable<SumPart> parts, CancellationToken cancellationToken) =>
        coordinator.ExchangeAsync(new SumMessage { Round = round, Step = step++, Parts = { parts } }, cancellationToken);

    // A coordinator that gave the others a dead model, a learning rate of 0 or less noise would read this device's update off the sum.
    private static byte[] DigestOf(TrainingTask task, PersonalTerms? personal)
    {
        var signed = new TrainingTask
        {
            Model = task.Model + personal?.InitialHead,
            ModelCompression = task.ModelCompression,
            Epochs = task.Epochs,
            BatchSize = task.BatchSize,
            LearningRate = task.LearningRate,
            Optimizer = task.Optimizer,
            Proximity = task.Proximity,
            Protection = task.Protection,
        };
        if (task.HasMaxSteps) signed.MaxSteps = task.MaxSteps;
        return SHA256.HashData(signed.ToByteArray());
    }

    private static SumPart Part(int client, byte[] content) =>
        new() { Client = client, Content = UnsafeByteOperations.UnsafeWrap(content) };

    private static AdvertisedKeys ToKeys(SumPart part)
    {
        byte[] content = part.Content.ToByteArray();
        return content.Length == (2 * KeyBytes) + SignatureBytes
            ? new AdvertisedKeys(part.Client, content[..KeyBytes], content[KeyBytes..(2 * KeyBytes)], content[(2 * KeyBytes)..])
            : throw new InvalidDataException($"the keys of client {part.Client} have an invalid length of {content.Length} bytes");
    }

    // Whoever made up the other members would learn this one's numbers.
    public static void Check(string file, Dictionary<int, ReadOnlyMemory<byte>> members)
    {
        var known = MemberList.Read(file, "list of members");
        foreach ((int client, ReadOnlyMemory<byte> key) in members)
        {
            if (known.Members.Contains(DeviceState.DescribeMember(client, key.Span))) continue;
            throw new FederatedException(
                $"the coordinator lists client {client} with a key that is not in {file}: if you trust that device, append the "
                + $"file 'member' from its state directory{known.Hint}");
        }
    }
}
