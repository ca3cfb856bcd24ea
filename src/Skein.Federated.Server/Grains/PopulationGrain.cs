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

    /// <summary>Makes a device known.</summary>
    /// <param name="token">The enrolment token.</param>
    /// <param name="client">The number that it asks for, or null.</param>
    /// <param name="secret">What it will prove itself with.</param>
    /// <param name="name">For people.</param>
    /// <param name="signingKey">The public key by which others of a secure sum know it.</param>
    Task<Enrolment> EnrolAsync(string token, int? client, string secret, string name, byte[] signingKey);

    /// <summary>Lets a device in no more, and makes a new enrolment token, since it knows the old one.</summary>
    /// <returns>False when there is no such device.</returns>
    Task<bool> RevokeAsync(int client);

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

    /// <summary>The next number that is free.</summary>
    public int Next { get; init; }

    /// <summary>True once any device has had its own data. It does not depend on who is sampled, which must stay secret.</summary>
    public bool HasOwnData { get; init; }
}

/// <inheritdoc cref="IPopulationGrain"/>
internal sealed class PopulationGrain([PersistentState("population")] IPersistentState<Population> stored) : Grain, IPopulationGrain
{
    // Numbers that devices choose leave gaps, which lists go through.
    private const int LargestChosen = 1_000_000;

    public async Task<string> TokenAsync()
    {
        if (stored.State.Token.Length == 0) await stored.ReplaceAsync(stored.State with { Token = NewToken() });
        return stored.State.Token;
    }

    public async Task<string?> CheckTokenAsync(string token) =>
        CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes(await TokenAsync()), Encoding.UTF8.GetBytes(token))
            ? null
            : "the enrolment token is wrong or was rotated: copy enrolment.token from the coordinator again";

    public async Task<Enrolment> EnrolAsync(string token, int? client, string secret, string name, byte[] signingKey)
    {
        if (await CheckTokenAsync(token) is { } refusal) return new Enrolment(0, refusal);
        if (client is < 0 or >= LargestChosen)
        {
            return new Enrolment(0, $"client number {client} is out of range: give a number from 0 to {LargestChosen - 1}");
        }

        // The number is taken before it is given: a crash in between costs one.
        int number = client ?? stored.State.Next;
        if (number >= stored.State.Next) await stored.ReplaceAsync(stored.State with { Next = number + 1 });
        return await GrainFactory.GetGrain<IDeviceGrain>(number).EnrolAsync(secret, name, signingKey)
            ? new Enrolment(number, null)
            : new Enrolment(0, $"client {number} is another device: use that device's state folder, or another number");
    }

    public async Task<bool> RevokeAsync(int client)
    {
        IDeviceGrain device = GrainFactory.GetGrain<IDeviceGrain>(client);
        if (await device.DescribeAsync() is null) return false;
        await device.RevokeAsync();
        await stored.ReplaceAsync(stored.State with { Token = NewToken() });
        return true;
    }

    public Task<int> CountAsync() => Task.FromResult(stored.State.Next);

    public Task NoteOwnDataAsync() =>
        stored.State.HasOwnData ? Task.CompletedTask : stored.ReplaceAsync(stored.State with { HasOwnData = true });

    public Task<bool> HasOwnDataAsync() => Task.FromResult(stored.State.HasOwnData);

    private static string NewToken() => Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(32));
}
