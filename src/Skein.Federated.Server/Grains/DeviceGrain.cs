using System.Security.Cryptography;
using System.Text;
using Skein.Training;

namespace Skein.Federated.Server.Grains;

/// <summary>A device, by the number of its client.</summary>
internal interface IDeviceGrain : IGrainWithIntegerKey
{
    /// <summary>Gives the number to who has that secret.</summary>
    /// <returns>False when another device has it.</returns>
    Task<bool> EnrolAsync(string secret, string name, byte[] signingKey);

    /// <summary>Says whether the device has that secret, and is welcome.</summary>
    Task<bool> IsWelcomeAsync(string secret);

    /// <summary>Keeps the device's part in a round: durable when the call ends.</summary>
    Task KeepAsync(DeviceUpdate update);

    /// <summary>Returns the device's part in that round, or what it began in it; null when it has sent neither.</summary>
    Task<DeviceUpdate?> UpdateOfAsync(int round);

    /// <summary>Lets the device in no more.</summary>
    Task RevokeAsync();

    /// <summary>Returns what is known of the device; null when there is none with that number.</summary>
    Task<DeviceRecord?> DescribeAsync();
}

/// <summary>The update that a device has sent in a round.</summary>
/// <param name="Round">The round that it is a part of.</param>
/// <param name="Hash">Of the change of the parameters; null when that was refused.</param>
/// <param name="Samples">As in <see cref="ClientUpdate"/>.</param>
/// <param name="Steps">As in <see cref="ClientUpdate"/>.</param>
/// <param name="LearningRate">As in <see cref="ClientUpdate"/>.</param>
/// <param name="Loss">The mean loss over its samples and epochs.</param>
/// <param name="Evaluation">How good the model that it began with is on its own test data; null where that is not said.</param>
internal sealed record DeviceUpdate(
    int Round, string? Hash, int Samples, int Steps, double LearningRate, double Loss, EvaluationReport? Evaluation)
{
    /// <summary>The number of rounds by which the device has begun earlier, where updates may be old; else 0.</summary>
    public int Staleness { get; init; }

    /// <summary>The number of bytes that the device has sent.</summary>
    public long Bytes { get; init; }

    /// <summary>The Euclidean norm of the change; 0 where that is hidden.</summary>
    public float Norm { get; init; }

    /// <summary>The round whose model the device began with.</summary>
    public int Begun => Round - Staleness;

    /// <summary>Returns where the change is kept.</summary>
    public string NameFor(int client) => $"updates/{Begun}-{client}-{Hash}";
}

/// <summary>A device, as the coordinator remembers it.</summary>
internal sealed record DeviceRecord
{
    /// <summary>The name that it gives itself, for people.</summary>
    public string Name { get; init; } = "";

    /// <summary>The SHA-256 of its secret.</summary>
    public string Proof { get; init; } = "";

    /// <summary>The public key by which others of a secure sum know it.</summary>
    public byte[] SigningKey { get; init; } = [];

    public DateTimeOffset Enrolled { get; init; }

    public bool IsRevoked { get; init; }

    /// <summary>The update that it has sent last.</summary>
    public DeviceUpdate? Update { get; init; }
}

/// <inheritdoc cref="IDeviceGrain"/>
internal sealed class DeviceGrain([PersistentState("devices")] IPersistentState<DeviceRecord> stored) : Grain, IDeviceGrain
{
    public async Task<bool> EnrolAsync(string secret, string name, byte[] signingKey)
    {
        if (stored.RecordExists) return Knows(secret);
        await stored.ReplaceAsync(new DeviceRecord
        {
            Name = name,
            Proof = ProofOf(secret),
            SigningKey = signingKey,
            Enrolled = TimeProvider.System.GetUtcNow(),
        });
        return true;
    }

    public Task<bool> IsWelcomeAsync(string secret) => Task.FromResult(Knows(secret));

    public Task KeepAsync(DeviceUpdate update) => stored.ReplaceAsync(stored.State with { Update = update });

    public Task<DeviceUpdate?> UpdateOfAsync(int round) =>
        Task.FromResult(stored.State.Update is { } update && (update.Round == round || update.Begun == round) ? update : null);

    public Task RevokeAsync() => stored.ReplaceAsync(stored.State with { IsRevoked = true });

    public Task<DeviceRecord?> DescribeAsync() => Task.FromResult(stored.RecordExists ? stored.State : null);

    private bool Knows(string secret) => stored.RecordExists && !stored.State.IsRevoked && CryptographicOperations.FixedTimeEquals(
        Encoding.ASCII.GetBytes(stored.State.Proof), Encoding.ASCII.GetBytes(ProofOf(secret)));

    private static string ProofOf(string secret) => Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(secret)));
}
