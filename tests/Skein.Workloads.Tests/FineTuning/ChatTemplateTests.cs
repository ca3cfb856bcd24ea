using System.Text.Json;
using Skein.Workloads.FineTuning;

namespace Skein.Workloads.Tests.FineTuning;

public sealed class ChatTemplateTests
{
    [Theory]
    [InlineData("headers")]
    [InlineData("brackets")]
    [InlineData("reasoning")]
    public void Rendering_equals_apply_chat_template(string name)
    {
        ChatTemplate template = Parse(Expected.Template(name));
        Assert.Equal(
            Expected.Field("rendered", name).Deserialize<string[]>(),
            Expected.Chats.SelectMany(chat => new[] { template.Render(chat), template.Render(chat[..^1], addGenerationPrompt: true) }));
    }

    [Theory]
    [InlineData("headers", 1, "the card is late</s>\n", "tea</s>\n")]
    // The system message moves to the last question, so no shorter conversation is a prefix of this one.
    [InlineData("brackets", 1, "the card is late </s>", " tea </s>")]
    // Only the last answer keeps its reasoning.
    [InlineData("reasoning", 2, "c[end]\n", "<think>e</think>f[end]\n")]
    public void Answers_reach_to_the_end_of_their_turn(string name, int chat, params string[] expected)
    {
        (string text, List<Range> answers) = Render(Expected.Template(name), chat);
        Assert.Equal(expected, answers.Select(answer => text[answer]));
    }

    [Theory]
    [InlineData("{% include 'other' %}", "'include'")]
    [InlineData("{% macro again() %}{{ again() }}{% endmacro %}{{ again() }}", "calls itself")]
    [InlineData("{{ messages | batch(2) }}", "'batch'")]
    [InlineData("{{ messages[0].content.zfill(9) }}", "'zfill'")]
    [InlineData("{{ namespace() }}", "printing on an object")]
    [InlineData("{{ 1 < 2 < 3 }}", "syntax")]
    [InlineData("{% for m in messages %}", "'endfor'")]
    [InlineData("{{ 'a", "stray '")]
    [InlineData("{% for m in messages %}{{ m.role }}{% endfor %}", "exactly once")]
    [InlineData("{% set s = namespace(t='a') %}{% for i in range(99) %}{% set s.t = s.t + s.t %}{% endfor %}", "more than")]
    [Trait("Tier", "Full")]
    public void Anything_else_is_refused_by_name(string source, string named) => Assert.Contains(
        named, Assert.Throws<InvalidDataException>(() => Render(source, 0)).Message);

    [Fact]
    [Trait("Tier", "Full")]
    public void Deep_nesting_is_refused_before_the_stack_overflows()
    {
        Assert.Throws<InvalidDataException>(() => Parse($"{{{{ {new string('(', 100_000)} }}}}"));
        Assert.Throws<InvalidDataException>(() => Parse(string.Concat(Enumerable.Repeat("{% if 1 %}", 100_000))));
    }

    private static (string Text, List<Range> Answers) Render(string source, int chat)
    {
        var conversation = new Conversation([.. Expected.Chats[chat].Select(static message => new Turn(message.Role, message.Content))]);
        return new AnswerFinder(Parse(source), conversation, ["</s>"]).Render(conversation, new());
    }

    private static ChatTemplate Parse(string source) => new(source, "folder", ("bos_token", "<s>"), ("eos_token", "</s>"));
}
