using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Devices.Client;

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
            TrainingTask round = NoisyAnswer.AsRound(reply.Task.Round, reply.Task.Query.Span, query.Length, query.Noise, reply.Task.Sum);
            PrivacyPlan? plan = coordinator.IsBoundBy(reply.Plan) ? reply.Plan : null;
            Release? cost = policy.Check(round, plan, isPaid: NoisyAnswer.IsStored(round, query.Noise, state));
            Task work = SumMember.AnswerAsync(
                coordinator, round, state.Identity, options, members => Compute(round, query, cost, members), cancellationToken);
            await coordinator.AttendAsync(work).ConfigureAwait(false);
            await work.ConfigureAwait(false);
            left = round.Round;
        }
    }

    private long[] Compute(TrainingTask round, StatisticsQuery query, Release? cost, int members)
    {
        var exact = new long[query.Length];
        query.AddTo(exact, columns);
        policy.Charge(cost);
        return NoisyAnswer.Protect(exact, round, query.Noise, members, state);
    }
}
