using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Statistics;

namespace Skein.Federated.Devices;

/// <summary>Answers a coordinator's queries for column statistics. It owns none of its arguments.</summary>
internal sealed class StatisticsMember(
    CoordinatorConnection coordinator, DeviceState state, PolicyGuard policy, LocalColumns columns, FederatedClientOptions options)
{
    /// <summary>Answers until the statistics are complete, and returns the preprocessing that follows from them.</summary>
    public async Task<string> RunAsync(CancellationToken cancellationToken)
    {
        for (int left = 0; ;)
        {
            QueryReply reply = await coordinator.NextQueryAsync(left, cancellationToken).ConfigureAwait(false);
            if (reply.HasPreprocessing) return reply.Preprocessing;
            StatisticsQuery query = StatisticsQuery.Parse(reply.Task.Query.Span);
            TrainingTask round = AsRound(reply.Task, query);
            policy.Approve(round);
            Task work = SumMember.AnswerAsync(
                coordinator, round, state.Identity, options, members => Compute(round.Model, query, members), cancellationToken);
            await coordinator.AttendAsync(work).ConfigureAwait(false);
            await work.ConfigureAwait(false);
            left = round.Round;
        }
    }

    // The policy and the secure sum treat a query as a round. The protection is derived here, from the noise that will really be added.
    private static TrainingTask AsRound(StatisticsTask task, StatisticsQuery query)
    {
        if (task.Round >= 0 || (query.Noise is { IsSecure: true } && task.Sum is null))
        {
            throw new FederatedException("the coordinator's request for column statistics is inconsistent: use the same version of Skein");
        }

        var protection = new Protection { Sum = task.Sum };
        if (query.Noise is { Scope: PrivacyScope.Samples } samples)
        {
            protection.Steps = new NoisySteps { Count = 1, SamplingRate = 1, Clip = 1, Multiplier = samples.Deviation };
        }
        else if (query.Noise is { IsCentral: false } noise)
        {
            protection.Noise = new Noise { Clip = 1, Multiplier = noise.Deviation, IsLocal = noise.Scope == PrivacyScope.Updates };
        }

        return new TrainingTask
        {
            Round = task.Round,
            Model = CoordinatorConnection.HashOf(task.Query.Span),
            Length = query.Length,
            Protection = protection,
        };
    }

    /// <summary>Returns the answer with its noise, followed by a 1 that counts the device.</summary>
    private long[] Compute(string hash, StatisticsQuery query, int members)
    {
        // A repeated query gets the same noise, or the coordinator could average it away. Shares of a secure sum's noise depend on the
        // sum's members, but a sum is repeated only if it was never revealed.
        bool isKept = query.Noise is { Scope: not PrivacyScope.Clients };
        if (isKept && state.FindAnswer(hash) is { } kept) return kept;
        var answer = new long[query.Length + 1];
        query.AddTo(answer.AsSpan(..^1), columns);
        query.Noise?.AddOnDevice(answer.AsSpan(..^1), members);
        answer[^1] = 1;
        if (isKept) state.KeepAnswer(hash, answer);
        return answer;
    }
}
