using Skein.Federated.Devices.Client;

namespace Skein.Federated.Devices.Scoring;

/// <summary>A site's part in a run that only scores a model. It owns none of its arguments.</summary>
internal sealed class ScoreOnlyMember(
    CoordinatorConnection coordinator, DeviceState state, PolicyGuard policy, FederatedClientOptions options)
{
    /// <summary>The size limit of a packed model, in bytes.</summary>
    public const int LargestModel = 1 << 30;

    /// <summary>Downloads the model, and offers its sums until the coordinator has their total.</summary>
    /// <param name="score">Returns the sums of a packed model over the site's rows.</param>
    /// <param name="cancellationToken">Stops waiting.</param>
    /// <returns>Whether the total includes this site.</returns>
    /// <exception cref="FederatedException">The site's policy refuses exact sums.</exception>
    public async Task<bool> RunAsync(Func<byte[], long[]> score, CancellationToken cancellationToken)
    {
        if (policy.RequiresNoise)
        {
            throw new FederatedException(
                "this site's policy refuses to score a model, because it requires differential privacy, and no epsilon covers exact sums "
                + "over its rows: get a copy of the model, and score it here with skein evaluate");
        }

        byte[] model = await coordinator.DownloadPackageAsync([], LargestModel, cancellationToken).ConfigureAwait(false)
            ?? throw new FederatedException("the coordinator has sent no model to score: use the same version of Skein");
        long[] sums = await Task.Run(() => score(model), cancellationToken).ConfigureAwait(false);
        string hash = CoordinatorConnection.HashOf(model);
        for (int left = 0; ;)
        {
            QueryReply reply = await coordinator.NextQueryAsync(left, cancellationToken).ConfigureAwait(false);
            if (reply.Task is not { } query) return reply.IsCounted;

            // The members of a secure sum sign the model's hash, so a coordinator cannot give each site another one.
            var protection = new Protection { Sum = query.Sum };
            var round = new TrainingTask { Round = query.Round, Model = hash, Length = sums.Length, Protection = protection };
            policy.Approve(round);
            Task work = SumMember.AnswerAsync(coordinator, round, state.Identity, options, _ => [.. sums, 1], cancellationToken);
            await coordinator.AttendAsync(work).ConfigureAwait(false);
            await work.ConfigureAwait(false);
            left = round.Round;
        }
    }
}
