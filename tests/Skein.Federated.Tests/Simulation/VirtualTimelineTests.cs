using Skein.Federated.Simulation;

namespace Skein.Federated.Tests;

/// <summary>Whose updates count, in virtual time.</summary>
public sealed class VirtualTimelineTests
{
    private static readonly float[] Model = [1];

    [Fact]
    public void Of_more_clients_than_a_round_has_the_first_to_be_done_count()
    {
        // Client 0 takes longest.
        VirtualTimeline time = Create(clients: 10, perRound: 4, static client => 10 - client);
        RoundSelection turn = time.RunSynchronous(time.Draw(1, 10), Model, max: 4);
        Assert.Equal((10, 6, 4.0), (turn.Selected.Count, turn.Late, turn.Seconds));
        Assert.Equal([6, 7, 8, 9], turn.Arrivals.Select(static one => one.Client));
        Assert.Equal(8, time.RunSynchronous(time.Draw(2, 10), Model, max: 4).Seconds);
    }

    [Fact]
    public void Without_rounds_a_slow_client_comes_late_with_an_old_model()
    {
        // Clients 0 to 2 take 1 s, and client 3 takes 3.5 s: while it trains, each of the others comes once a second.
        VirtualTimeline time = Create(clients: 4, perRound: 4, static client => client == 3 ? 3.5 : 1);
        var late = new List<(int Round, int Staleness, double Seconds)>();
        for (int round = 1; round <= 8; round++)
        {
            float[] model = [round];
            RoundSelection turn = time.RunBuffered(round, model, updates: 3);
            Assert.Equal(3, turn.Arrivals.Count);
            foreach (Upload one in turn.Arrivals)
            {
                Assert.Equal(round - one.Staleness, one.Model[0]);
                if (one.Client == 3) late.Add((round, one.Staleness, turn.Seconds));
            }
        }

        // After three rounds of the others, at 1, 2 and 3 s, it is the first of the fourth.
        Assert.Equal((4, 3, 4.0), late[0]);
    }

    [Fact]
    public void Clients_are_drawn_by_their_weights_among_those_that_can_be_reached()
    {
        const int Clients = 200, Rounds = 2000;
        var times = new int[Clients];
        var time = new VirtualTimeline(
            5, Clients, 2, 0,
            static client => new ClientProfile { Weight = client < 100 ? 1 : 0.25, Availability = client % 2 == 0 ? 1 : 0.5 },
            static _ => 1);
        for (int round = 0; round < Rounds; round++)
        {
            foreach ((int client, _) in time.Draw(round, 2)) times[client]++;
        }

        // Of 4000: weights times availabilities add up to 50 + 25 + 12.5 + 6.25.
        Assert.Equal(4000, times.Sum());
        Assert.InRange(Sum(static client => client < 100 && client % 2 == 0), 2133 - 150, 2133 + 150);
        Assert.InRange(Sum(static client => client < 100 && client % 2 == 1), 1067 - 150, 1067 + 150);
        Assert.InRange(Sum(static client => client >= 100 && client % 2 == 1), 267 - 80, 267 + 80);

        int Sum(Func<int, bool> which) => Enumerable.Range(0, Clients).Where(which).Sum(client => times[client]);
    }

    private static VirtualTimeline Create(int clients, int perRound, Func<int, double> seconds) =>
        new(1, clients, perRound, 0, null, seconds);
}
