namespace Skein.Cli.Tests;

public sealed class AutoUsageTests
{
    [Theory]
    [InlineData("--strategy auto chooses by timing…--deterministic…", "--deterministic")]
    [InlineData("--strategy auto may take local steps…--verify-replicas", "--verify-replicas", "5")]
    [InlineData("--compression is int8, which needs --strategy …ddp…, not auto", "--compression", "int8")]
    [InlineData("--local-steps needs --strategy local-sgd", "--local-steps", "4")]
    public Task Options_that_contradict_an_automatic_choice_are_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--workers", "2", "--strategy", "auto", .. options]);
}
