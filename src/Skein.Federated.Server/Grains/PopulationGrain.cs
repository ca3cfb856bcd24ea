using System.Security.Cryptography;
using System.Text;

namespace Skein.Federated.Server.Grains;

/// <summary>All devices together.</summary>
internal interface IPopulationGrain : IGrainWithIntegerKey
{
    /// <summary>Returns the token by which devices may enrol.</summary>
    Task<string> TokenAsync();

    /// <summary>Returns why an enrolment token is refused; null if it is valid.</summary>
    Task<string?> CheckTokenAsync(string token);

    /// <summary>Makes a device known. A repeated request gets the same number.</summary>
    /// <param name="token">The enrolment token, or a ticket.</param>
    /// <param name="client">The number that it asks for, or null.</param>
    /// <param name="secret">What it will prove itself with.</param>
    /// <param name="name">For people.</param>
    /// <param name="signingKey">The public key by which others of a secure sum know it.</param>
    Task<Enrolment> EnrolAsync(string token, int? client, string secret, string name, byte[] signingKey);

    /// <summary>Replaces the enrolment token. Tickets stay valid.</summary>
    Task RotateTokenAsync();

    /// <summary>Returns new <see cref="EnrolmentTickets"/>.</summary>
    Task<string[]> IssueTicketsAsync(int count);

    /// <summary>Returns the number above which there are no devices.</summary>
    Task<int> CountAsync();

    /// <summary>Records that a device trains on its own data.</summary>
    Task NoteOwnDataAsync();

    /// <summary>Returns <see cref="Population.HasOwnData"/>.</summary>
    Task<bool> HasOwnDataAsync();
}

/// <summary>The answer to a device that wants to take part: its number, or why not.</summary>
internal sealed record Enrolment(int Client, string? Refusal);

/// <summary>The numbers of all devices together.</summary>
internal sealed record Population
{
    public string Token { get; init; } = "";

    /// <summary>The key that signs tickets; null before the first.</summary>
    public byte[]? TicketKey { get; init; }

    /// <summary>The next number that is free.</summary>
    public int Next { get; init; }

    /// <summary>True once any device has had its own data. It does not depend on who is sampled, which must stay secret.</summary>
    public bool HasOwnData { get; init; }
}

/// <inheritdoc cref="IPopulationGrain"/>
internal sealed class PopulationGrain([PersistentState("population")] IPersistentState<Population> stored, CoordinatorStore store)
    : Grain, IPopulationGrain
{
    // Numbers that devices choose leave gaps, which lists go through.
    private const int LargestChosen = 1_000_000;
    private const string Revoked = "this device was revoked: ask the coordinator's operator";

    public async Task<string> TokenAsync()
    {
        if (stored.State.Token.Length == 0) await stored.ReplaceAsync(stored.State with { Token = NewToken() });
        return stored.State.Token;
    }

    public async Task<string?> CheckTokenAsync(string token)
    {
        if (CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes(await TokenAsync()), Encoding.UTF8.GetBytes(token))) return null;
        if (!IsTicket(token)) return "the enrolment token is wrong or was rotated: copy enrolment.token from the coordinator again";
        return await FindAsync(token) is { } holder && await Device(holder).DescribeAsync() is { IsRevoked: true } ? Revoked : null;
    }

    public async Task<Enrolment> EnrolAsync(string token, int? client, string secret, string name, byte[] signingKey)
    {
        if (await CheckTokenAsync(token) is { } refusal) return new Enrolment(0, refusal);
        if (client is < 0 or >= LargestChosen)
        {
            return new Enrolment(0, $"client number {client} is out of range: give a number from 0 to {LargestChosen - 1}");
        }

        bool isTicket = IsTicket(token);
        string credential = isTicket ? token : secret;
        // A chosen number identifies a repeated request by itself, but a ticket must still be used up.
        bool isIndexed = isTicket || client is null;
        int? earlier = isIndexed ? await FindAsync(credential) : null;

        // The number is taken before it is given: a crash in between costs one.
        int number = earlier ?? client ?? stored.State.Next;
        if (number >= stored.State.Next) await stored.ReplaceAsync(stored.State with { Next = number + 1 });
        DeviceRecord? holder = await Device(number).DescribeAsync();
        if (isIndexed && holder is null) await store.WriteAsync(NameOf(credential), JsonSerializer.SerializeToUtf8Bytes(number));
        if (await Device(number).EnrolAsync(secret, name, signingKey, isTicket)) return new Enrolment(number, null);

        string reason = earlier is null ? $"client {number} is another device: use that device's state folder, or another number"
            : holder is { IsRevoked: true } ? Revoked
            : "another device has used this ticket: ask for a new one";
        return new Enrolment(0, reason);
    }

    public Task RotateTokenAsync() => stored.ReplaceAsync(stored.State with { Token = NewToken() });

    public async Task<string[]> IssueTicketsAsync(int count)
    {
        if (stored.State.TicketKey is null) await stored.ReplaceAsync(stored.State with { TicketKey = RandomNumberGenerator.GetBytes(32) });
        return [.. Enumerable.Range(0, count).Select(_ => EnrolmentTickets.Issue(stored.State.TicketKey!))];
    }

    public Task<int> CountAsync() => Task.FromResult(stored.State.Next);

    public Task NoteOwnDataAsync() =>
        stored.State.HasOwnData ? Task.CompletedTask : stored.ReplaceAsync(stored.State with { HasOwnData = true });

    public Task<bool> HasOwnDataAsync() => Task.FromResult(stored.State.HasOwnData);

    private static string NewToken() => Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(32));

    private static string NameOf(string credential) => RunStore.Enrolments + CoordinatorStore.HashOf(Encoding.UTF8.GetBytes(credential));

    private IDeviceGrain Device(int client) => GrainFactory.GetGrain<IDeviceGrain>(client);

    private bool IsTicket(string token) => stored.State.TicketKey is { } key && EnrolmentTickets.IsGenuine(token, key);

    /// <summary>Returns the number that a ticket or a device's secret has taken; null for none.</summary>
    private async Task<int?> FindAsync(string credential) =>
        await store.ReadAsync(NameOf(credential)) is { } number ? JsonSerializer.Deserialize<int>(number) : null;
}
