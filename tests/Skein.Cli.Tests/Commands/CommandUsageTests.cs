namespace Skein.Cli.Tests;

/// <summary>What any command cannot work with is one line that says so.</summary>
public sealed class CommandUsageTests
{
    [Theory]
    [InlineData("Required command was not provided…")]
    [InlineData("unknown command or option 'tarin' (did you mean train?); see skein --help", "tarin")]
    [InlineData("unknown command or option '--bogus'; see skein train --help-all", "train", "digits", "--bogus")]
    [InlineData("unknown command or option '--bogus'; see skein data inspect --help", "data", "inspect", "a.csv", "--bogus")]
    [InlineData("unknown command or option '--prot'…", "dashboard", "--prot", "1")]
    [InlineData("unknown command or option '--otput' (did you mean --output?); see skein plot --help", "plot", "--otput", "loss.svg")]
    [InlineData("…'--lr' (did you mean --learning-rate?)…", "train", "digits", "--lr", "0.1")]
    [InlineData("…'--lr=0.1' (did you mean --learning-rate?)…", "train", "--lr=0.1")]
    [InlineData("…'--batch' (did you mean --batch-size?)…", "plan", "digits", "--batch", "8")]
    [InlineData("…'--data' (pass DATA without an option)…", "train", "--data", "a.csv")]
    [InlineData("…'--resum' (did you mean --resume?)…", "train", "--resum")]
    [InlineData("…'--jsno' (did you mean --json?)…", "doctor", "--jsno")]
    [InlineData("…'--elastc' (did you mean --elastic?)…", "launch", "-n", "2", "--elastc", "1:2", "--", "true")]
    [InlineData("…'inspct' (did you mean inspect?); see skein data --help", "data", "inspct", "a.csv")]
    [InlineData("Cannot parse argument 'two' for option '--epochs'…", "train", "digits", "--epochs", "two")]
    [InlineData("--workers is 'two': expected a whole number or auto", "train", "digits", "--workers", "two")]
    [InlineData("--workers is 0: … 1", "train", "digits", "--workers", "0")]
    [InlineData("-n is 0: … 1", "launch", "-n", "0", "--", "true")]
    [InlineData("Option '-n' is required…", "launch", "--", "true")]
    [InlineData("--node-rank is 2, but --nodes is 2…", "launch", "-n", "1", "--nodes", "2", "--node-rank", "2", "--", "true")]
    [InlineData("--nodes is 2: …--rendezvous HOST:PORT…", "launch", "-n", "1", "--nodes", "2", "--", "true")]
    [InlineData("--rendezvous is 'here': …HOST:PORT…", "launch", "-n", "1", "--rendezvous", "here", "--", "true")]
    [InlineData(
        "--restarts is 2, which needs --elastic or --tolerate-losses: without them the first failure ends the job",
        "launch", "-n", "2", "--restarts", "2", "--", "true")]
    public Task A_command_that_makes_no_sense(string message, params string[] arguments) => InProcess.RefusesAsync(message, arguments);

    [Theory]
    [InlineData("unknown workload 'mnist'; choose one of: digits, fashion-mnist…", "mnist")]
    [InlineData("unknown strategy 'magic'…", "digits", "--strategy", "magic")]
    [InlineData("unknown model of digits 'vast'…", "digits", "--model", "vast")]
    [InlineData("unknown optimizer 'best'…", "digits", "--optimizer", "best")]
    [InlineData("unknown backend 'gloo'…", "digits", "--backend", "gloo")]
    [InlineData("--backend nccl … --device cuda…", "digits", "--backend", "nccl", "--workers", "2")]
    [InlineData("--backend nccl … --compression…", "--backend", "nccl", "--device", "cuda", "--workers", "2", "--compression", "int8")]
    [InlineData("--backend nccl … --backup-workers…", "--backend", "nccl", "--device", "cuda", "--workers", "2", "--backup-workers", "1")]
    [InlineData("unknown transport 'pigeon'…", "digits", "--transport", "pigeon")]
    [InlineData("unknown algorithm 'star'…", "digits", "--algorithm", "star")]
    [InlineData("… 32 … 3 workers…", "digits", "--workers", "3", "--batch-size", "32")]
    [InlineData("--epochs is 0…", "digits", "--epochs", "0")]
    [InlineData("--s3-endpoint needs s3:// data, or …", "digits", "--s3-endpoint", "http://localhost:1")]
    [InlineData("--learning-rate is -1…", "digits", "--learning-rate", "-1")]
    public Task A_training_that_does_not_fit(string message, params string[] arguments) =>
        InProcess.RefusesAsync(message, ["train", .. arguments]);

    [Theory]
    [InlineData("--memory is '24': …24GiB…", "--memory", "24")]
    [InlineData("--memory is '0GiB': …", "--memory", "0GiB")]
    [InlineData("unknown model of digits 'none'; choose one …", "--model", "none")]
    [InlineData("--workers is 0: … 1", "--workers", "0")]
    [InlineData("the emulated bandwidth is 'fast': …100Mbit", "--bandwidth", "fast")]
    [InlineData("--latency needs --bandwidth…", "--latency", "1ms")]
    [InlineData("--check is 2: … 4…", "--check", "2")]
    public Task A_plan_that_makes_no_sense(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["plan", "digits", .. options]);

    [Theory]
    [InlineData("--tokenizer … digits …", "train", "digits", "--tokenizer", "bytes")]
    [InlineData("unknown tokenizer 'words'…", "train", "language-model", "--tokenizer", "words")]
    [InlineData("…/none.txt…", "train", "language-model", "--text", "/none.txt", "--workers", "2")]
    [InlineData("/none does not exist…", "generate", "/none", "--prompt", "x")]
    [InlineData("--prompt is empty…", "generate", "/none", "--prompt", "")]
    [InlineData("…temperature … -1…", "generate", "/none", "--prompt", "x", "--temperature", "-1")]
    public Task A_language_model_that_makes_no_sense(string message, params string[] arguments) =>
        InProcess.RefusesAsync(message, arguments);
}
