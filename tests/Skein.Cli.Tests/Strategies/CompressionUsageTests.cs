namespace Skein.Cli.Tests;

/// <summary>Compressions and meetings that make no sense are one line that says so.</summary>
public sealed class CompressionUsageTests
{
    [Theory]
    [InlineData("unknown compression 'zip'; choose one of: none, fp16…topk:RATIO…powersgd:RANK…auto", "--compression", "zip")]
    [InlineData("compression 'topk:2': RATIO …0, 1…", "--compression", "topk:2")]
    [InlineData("compression 'qsgd:1': BITS … 2 … 8", "--compression", "qsgd:1")]
    [InlineData("compression 'powersgd:0': RANK … 1 … 1024", "--compression", "powersgd:0")]
    [InlineData(
        "…'bias'…TEXT=METHOD…",
        "--compression", "topk:0.1;bias")]
    [InlineData("--compression-warmup needs --compression", "--compression-warmup", "5")]
    [InlineData("--compression-clip needs --compression", "--compression-clip", "1")]
    [InlineData(
        "… norm … is 0: …",
        "--compression", "topk:0.1", "--compression-clip", "0")]
    [InlineData(
        "… warm-up steps is -1: … 0",
        "--compression", "topk:0.1", "--compression-warmup", "-1")]
    [InlineData("… local steps is 0: … 1", "--strategy", "local-sgd", "--local-steps", "0")]
    [InlineData("unknown outer optimizer 'adam'; choose one of: average, diloco", "--strategy", "local-sgd", "--outer", "adam")]
    [InlineData("--outer-momentum needs --outer diloco", "--strategy", "local-sgd", "--outer-momentum", "0.5")]
    [InlineData("--local-steps needs --strategy local-sgd", "--local-steps", "5")]
    [InlineData("… auto …", "--strategy", "local-sgd", "--compression", "auto")]
    public Task What_makes_no_sense_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--workers", "2", .. options]);

    [Fact]
    public Task One_process_does_not_compress() => InProcess.RefusesAsync(
        "--compression is fp16, which needs --strategy …", "train", "digits", "--strategy", "single", "--compression", "fp16");
}
