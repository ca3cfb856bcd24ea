using Skein.Training.Strategies;

namespace Skein.Training.Tests;

public sealed class TimedChoicesTests
{
    [Fact]
    public void Only_changes_are_logged_and_earlier_values_count_from_the_start_of_the_log()
    {
        var choices = new TimedChoices();
        List<TimedChoice> log = [];

        choices.Record(0, "method", "int8");
        choices.WriteTo(log.Add, step: 40);
        choices.Record(41, "method", "int8");
        choices.Record(42, "shares", "3,1");
        choices.Record(43, "method", "none");

        Assert.Equal([new(40, "method", "int8"), new(42, "shares", "3,1"), new(43, "method", "none")], log);
    }

    [Theory]
    [InlineData(9, null)]
    [InlineData(10, "a")]
    [InlineData(19, "a")]
    [InlineData(20, null)]
    [InlineData(30, null)]
    [InlineData(35, "c")]
    public void A_restart_resets_the_choices_and_drops_those_of_the_repeated_steps(long step, string? expected)
    {
        var choices = new TimedChoices();

        choices.Replay([new(10, "x", "a"), new(12, "y", "other"), new(30, "x", "b"), TimedChoice.RestartAt(20), new(35, "x", "c")]);

        Assert.Equal(expected, choices.Find(step, "x"));
    }
}
