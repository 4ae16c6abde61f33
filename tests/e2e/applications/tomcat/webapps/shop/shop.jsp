<%-- Until the browser has returned a cookie, Tomcat appends ";jsessionid=" to encoded URLs. --%>
<% if (request.getParameter("user") != null) {
    session.setAttribute("user", request.getParameter("user"));
    response.sendRedirect(response.encodeRedirectURL("/shop/cart"));
} else if (request.getServletPath().equals("/login")) { %>
    <form method="post"><input name="user"></form>
<% } else if (session.getAttribute("user") == null) {
    response.sendRedirect(response.encodeRedirectURL("/shop/login"));
} else { %>
    <h1>Your cart</h1>
<% } %>
