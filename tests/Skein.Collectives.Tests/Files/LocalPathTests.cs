using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;
using Skein.Core.Files;

namespace Skein.Collectives.Tests.Files;

[Trait("Kind", "System")]
public sealed class LocalPathTests
{
    [Theory]
    [InlineData("gs://bucket/run", "gs")]
    [InlineData("S3://bucket", "s3")]
    [InlineData("s3:/bucket", "s3")]
    [InlineData(" hdfs://host/run", "hdfs")]
    [InlineData("file:///tmp/run", "file")]
    [InlineData("git+ssh://host/run", "git+ssh")]
    [InlineData("jdbc:postgresql://host/db", "jdbc:postgresql")]
    [InlineData("runs/digits", null)]
    [InlineData("/mnt/gs://run", null)]
    [InlineData("./gs:/run", null)]
    [InlineData("run-12:30", null)]
    [InlineData("C:/runs", null)]
    [InlineData("", null)]
    public void URLs_are_told_from_paths(string text, string? scheme) => Assert.Equal(scheme, LocalPath.SchemeOf(text));

    [Theory]
    [InlineData("at postgresql://me:hunter2@db:5432/x now", "at postgresql://me:***@db:5432/x now")]
    [InlineData("'redis://:hun/t@er2@host'", "'redis://:***@host'")]
    [InlineData("/home/ftp:/me:hunter2@host/x", "/home/ftp:/me:***@host/x")]
    [InlineData("postgres://db/x?password=hunter2&sslmode=require", "postgres://db/x?password=***&sslmode=require")]
    [InlineData("postgres://USER@HOST:PORT or http://host:80/x", "postgres://USER@HOST:PORT or http://host:80/x")]
    public void Passwords_are_hidden(string text, string shown) => Assert.Equal(shown, LocalPath.HidePasswords(text));

    [Fact]
    public void APIs_that_take_a_path_refuse_a_URL_without_showing_it()
    {
        const string Url = "ftp://me:hunter2@127.0.0.1:1/run";
        Action[] calls =
        [
            static () => DurableFile.Write(Url, Stream.Null), static () => DurableFile.AppendLine(Url, ""),
            static () => _ = new ProcessGroupOptions { FlightRecorderDirectory = Url }, static () => FlightRecording.Read(Url),
            static () => FlightRecording.ReadAll(Url), static () => RankTrace.Read(Url), static () => RankTrace.ReadAll(Url),
        ];
        Assert.All(calls, static call => Assert.DoesNotContain("hunter2", Assert.Throws<ArgumentException>(call).ToString()));
        var error = Assert.Throws<RendezvousException>(() => LauncherEnvironment.Read(static name => name == "SKEIN_RUN_DIR" ? Url : null));
        Assert.Contains("SKEIN_RUN_DIR", error.Message);
        Assert.DoesNotContain("hunter2", error.ToString());
        Assert.False(Directory.Exists("ftp:"));
    }
}
