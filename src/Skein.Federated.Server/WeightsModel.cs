using System.Runtime.InteropServices;
using Skein.Federated.Devices;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>
/// Builds the model of a coordinator that has only a file of weights. The file does not say which tensors are trained, so the model exists
/// once the first site has proposed their <em>roles</em>. The state keeps those roles, and later sites must have the same.
/// </summary>
internal static class WeightsModel
{
    /// <summary>The refusal of any client that is not a program with its own loop.</summary>
    public const string NeedsProgram =
        "this coordinator has only --weights, and its sites train with their own program: join with skein federated client ... -- PROGRAM";

    private const string RolesName = "roles";

    /// <summary>Returns the federation's roles; null until a site has proposed any.</summary>
    public static async Task<string[]?> ReadRolesAsync(CoordinatorStore store) =>
        await store.ReadAsync(RolesName).ConfigureAwait(false) is { } stored ? JsonSerializer.Deserialize<string[]>(stored) : null;

    /// <summary>Stores a site's roles, unless the federation has some.</summary>
    /// <exception cref="FederatedException">They do not fit the file or the run's privacy.</exception>
    public static async Task ProposeAsync(CoordinatorStore store, IReadOnlyList<string> roles, FederatedServerOptions options)
    {
        if (await ReadRolesAsync(store).ConfigureAwait(false) is not null) return;
        Create(roles, options).Dispose();
        await store.AddAsync(RolesName, JsonSerializer.SerializeToUtf8Bytes(roles)).ConfigureAwait(false);
    }

    /// <summary>Returns the model of a run that has its roles; null for a run that still waits for its first site.</summary>
    /// <exception cref="FederatedException">The state belongs to another run.</exception>
    public static async Task<CoordinatorModel?> RestoreAsync(CoordinatorStore store, FederatedServerOptions options)
    {
        const string Remedy = "pass the same options again, or use an empty state or --new-run";
        // Read first, because another process of this coordinator may begin the run at any time.
        bool hasBegun = await StartChecks.HasBegunAsync(store).ConfigureAwait(false);
        string[]? roles = await ReadRolesAsync(store).ConfigureAwait(false);
        if (roles is null && hasBegun) throw new FederatedException($"the state belongs to a run without --weights: {Remedy}");
        try
        {
            return roles is null ? null : Create(roles, options);
        }
        catch (FederatedException error)
        {
            throw new FederatedException($"the state belongs to a run with other --weights or options ({error.Message}): {Remedy}", error);
        }
    }

    /// <exception cref="FederatedException">The roles do not fit the file or the run's privacy.</exception>
    public static CoordinatorModel Create(IReadOnlyList<string> roles, FederatedServerOptions options)
    {
        (ModelSignature signature, float[] initial) = options.ArrangeWeights!(roles);
        // The coordinator never runs the model, so a module only has to hold the vector.
        var holder = nn.Linear(initial.Length, 1, hasBias: false);
        MemoryMarshal.AsBytes(initial.AsSpan()).CopyTo(holder.weight.bytes);
        return new CoordinatorModel(holder, static (output, _) => output, preprocessing: null, options, signature);
    }
}
