namespace Skein.Federated.Server;

// The coordinator of programs, which has only a file of weights.
public sealed partial class FederatedServer
{
    /// <summary>Starts a coordinator with <see cref="FederatedServerOptions.ArrangeWeights"/>.</summary>
    /// <inheritdoc cref="StartAsync" path="/exception"/>
    internal static Task<FederatedServer> StartWithWeightsAsync(FederatedServerOptions options, CancellationToken cancellationToken) =>
        OpenAsync(given: null, preparation: null, static (output, _) => output, options, cancellationToken);

    /// <summary>Returns the roles of the weights, and their final vector. Call it after <see cref="RoundsAsync"/>.</summary>
    internal async Task<(string[] Roles, float[] Vector)> ReadWeightsAsync(CancellationToken cancellationToken)
    {
        string[]? roles = await AskAsync(() => WeightsModel.ReadRolesAsync(store), cancellationToken).ConfigureAwait(false);
        return (roles!, model.Value.Global.Read());
    }

    // The site may reach another process of this coordinator, so only the state tells that it has come.
    private async Task AwaitFirstProgramAsync()
    {
        while (true)
        {
            if (await AskAsync(() => WeightsModel.ReadRolesAsync(store), disposal.Token).ConfigureAwait(false) is { } roles)
            {
                await FillAsync(model, WeightsModel.Create(roles, options), store).ConfigureAwait(false);
                return;
            }

            await Task.Delay(5 * Glance, disposal.Token).ConfigureAwait(false);
        }
    }
}
